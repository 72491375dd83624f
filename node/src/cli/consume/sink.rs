//! The stdout of a group member or a worker, which must know what has reached its reader before it finishes a message.
//!
//! A write to a pipe succeeds although the reader may never take the bytes. So each batch waits until the pipe is empty.
//! Some shells and runtimes join programs by a socket instead, which tells only whether it is empty.
//! A reader may also exit with bytes in a buffer of its own, as `head` does. So batches start at one message, and grow only while
//! the reader keeps up. That also keeps a slow reader from holding messages beyond their time limit.

use crate::cli::exit::CliError;
use crate::cli::output::is_reader_gone;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::{fd::AsRawFd, unix::fs::FileTypeExt};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Batches double while the reader takes them within this time, and halve otherwise.
const KEEPS_UP_WITHIN: Duration = Duration::from_millis(500);
/// Nothing signals an empty pipe, so it is polled. Pauses block the thread for this long, since the runtime's timers are too coarse
/// for a fast reader.
const BLOCK_FOR: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(50);
/// How long a command that must end waits for a reader that is still there.
const LINGER: Duration = Duration::from_secs(1);

/// Counts what is written, and tells which messages of the current batch the reader has taken.
pub(super) struct Sink<'a> {
    out: &'a mut BufWriter<File>,
    is_pipe: bool,
    is_socket: bool,
    /// A write that fails may take the socket's error, which tells of unread bytes.
    has_failed: bool,
    written_bytes: u64,
    taken_bytes: u64,
    /// `written_bytes` after each message of the batch.
    message_ends: Vec<u64>,
    batch_limit: usize,
}

impl<'a> Sink<'a> {
    pub fn new(out: &'a mut BufWriter<File>) -> io::Result<Self> {
        let kind = out.get_ref().metadata()?.file_type();
        let is_socket = cfg!(target_os = "linux") && kind.is_socket();
        let is_pipe = kind.is_fifo() || is_socket;
        Ok(Sink {
            out,
            is_pipe,
            is_socket,
            has_failed: false,
            written_bytes: 0,
            taken_bytes: 0,
            message_ends: Vec::new(),
            batch_limit: if is_pipe { 1 } else { usize::MAX },
        })
    }

    /// How many messages the next batch may have, of `wanted`.
    pub fn batch_size(&self, wanted: u64) -> usize {
        usize::try_from(wanted).map_or(self.batch_limit, |wanted| wanted.min(self.batch_limit))
    }

    /// Adds a message to the batch: the one whose last byte was just written.
    pub fn end_message(&mut self) {
        self.message_ends.push(self.written_bytes);
    }

    /// Flushes the batch, waits until the reader has taken it, and begins the next. After an error or a cancellation,
    /// [`Sink::messages_taken`] tells how far the reader got.
    pub async fn hand_over(&mut self) -> Result<(), CliError> {
        let began = Instant::now();
        self.flush()?;
        self.wait_for_reader().await?;
        let count = self.message_ends.len();
        if self.is_pipe && began.elapsed() > KEEPS_UP_WITHIN {
            self.batch_limit = (count / 2).max(1);
        } else {
            self.batch_limit = self.batch_limit.max(count * 2);
        }
        self.message_ends.clear();
        Ok(())
    }

    /// How many messages of a batch that was cut short have reached the reader.
    pub async fn messages_taken(&mut self) -> usize {
        if self.out.buffer().is_empty() {
            let _ = timeout(LINGER, self.wait_for_reader()).await;
        }
        // If this fails, the last count holds.
        let _ = self.count_taken();
        self.message_ends
            .partition_point(|end| *end <= self.taken_bytes)
    }

    async fn wait_for_reader(&mut self) -> io::Result<()> {
        let end = self.message_ends.last().copied().unwrap_or(0);
        let began = Instant::now();
        loop {
            // First, since a reader may take the rest and exit between the two checks.
            let is_gone = is_reader_gone(self.out.get_ref());
            if self.count_taken()? >= end {
                return Ok(());
            }
            match began.elapsed() {
                _ if is_gone => return Err(io::ErrorKind::BrokenPipe.into()),
                waited if waited < BLOCK_FOR => std::thread::sleep(waited / 8),
                waited => sleep((waited / 8).min(LONGEST_PAUSE)).await,
            }
        }
    }

    /// A lower bound, since the pipe may also hold bytes of other writers.
    fn count_taken(&mut self) -> io::Result<u64> {
        let in_pipe = match self.is_pipe {
            true if self.is_socket && (self.has_failed || !was_all_read(self.out.get_ref())?) => {
                return Ok(self.taken_bytes);
            }
            true if self.is_socket => 0,
            true => rustix::io::ioctl_fionread(self.out.get_ref())?,
            false => 0,
        };
        let pending = in_pipe + self.out.buffer().len() as u64;
        self.taken_bytes = (self.taken_bytes).max(self.written_bytes.saturating_sub(pending));
        Ok(self.taken_bytes)
    }
}

#[allow(
    unsafe_code,
    reason = "the length of a socket's queue has no safe wrapper"
)]
fn was_all_read(socket: &File) -> io::Result<bool> {
    let mut queued: libc::c_int = 0;
    // SAFETY: the descriptor is open, and this request writes one int.
    if unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut queued) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // A reader that exits with unread bytes leaves an error, and then an empty queue.
    let mut watched = [PollFd::new(socket, PollFlags::empty())];
    poll(&mut watched, Some(&Timespec::default()))?;
    Ok(queued == 0 && !watched[0].revents().contains(PollFlags::ERR))
}

impl Write for Sink<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self
            .out
            .write(bytes)
            .inspect_err(|_| self.has_failed = true)?;
        self.written_bytes += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush().inspect_err(|_| self.has_failed = true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::os::fd::OwnedFd;

    fn pipe() -> (io::PipeReader, BufWriter<File>) {
        let (reader, writer) = io::pipe().unwrap();
        (reader, BufWriter::new(File::from(OwnedFd::from(writer))))
    }

    fn write_lines(sink: &mut Sink<'_>, count: usize) {
        for _ in 0..count {
            sink.write_all(b"line\n").unwrap();
            sink.end_message();
        }
    }

    #[tokio::test]
    async fn a_message_that_was_read_in_part_is_not_taken() {
        let (mut reader, mut out) = pipe();
        let mut sink = Sink::new(&mut out).unwrap();
        write_lines(&mut sink, 5);
        sink.flush().unwrap();
        reader.read_exact(&mut [0; 14]).unwrap();
        drop(reader);
        assert!(sink.hand_over().await.unwrap_err().is_closed_pipe());
        assert_eq!(sink.messages_taken().await, 2);
    }

    #[tokio::test]
    async fn a_batch_that_stays_in_a_socket_is_not_taken() {
        for (read_bytes, taken) in [(14, 0), (25, 5)] {
            let (mut reader, writer) = std::os::unix::net::UnixStream::pair().unwrap();
            let mut out = BufWriter::new(File::from(OwnedFd::from(writer)));
            let mut sink = Sink::new(&mut out).unwrap();
            write_lines(&mut sink, 5);
            sink.flush().unwrap();
            assert_eq!(sink.count_taken().unwrap(), 0);
            reader.read_exact(&mut vec![0; read_bytes]).unwrap();
            drop(reader);
            assert_eq!(sink.messages_taken().await, taken);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn batches_follow_the_readers_pace() {
        let (mut reader, mut out) = pipe();
        let mut sink = Sink::new(&mut out).unwrap();
        for size in [1, 2, 4, 8] {
            assert_eq!(sink.batch_size(100), size);
            write_lines(&mut sink, size);
            sink.flush().unwrap();
            reader.read_exact(&mut vec![0; size * 5]).unwrap();
            sink.hand_over().await.unwrap();
        }
        assert_eq!((sink.batch_size(100), sink.batch_size(3)), (16, 3));
    }
}
