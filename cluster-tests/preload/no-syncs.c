// Makes a process skip its syncs: the positive control of the power cut tests.

int fsync(int) { return 0; }

int fdatasync(int file) { return fsync(file); }
