# The HTTP address of every member. Prometheus rereads this file when it changes.
- targets:
    - imprint-1:7462
    - imprint-2:7462
    - imprint-3:7462
