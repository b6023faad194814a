package io.tensorhold.client.checkpoint;

import io.tensorhold.client.internal.file.FileStamp;
import java.io.Closeable;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.DirectoryIteratorException;
import java.nio.file.DirectoryStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;

/**
 * Reads a file as it was when it was opened, or fails: a trainer may save to it again. One that is
 * deleted, or replaced by a rename, stays as it was. Thread-safe.
 */
final class UnchangedChannel implements Closeable {
  private static final Path DESCRIPTORS = Path.of("/dev/fd");

  private final Path path;
  private final FileStamp opened;
  private final FileChannel channel;

  /** A name that leads to the open file: Java tells the time of a file by its name alone. */
  private volatile Path name;

  UnchangedChannel(Path path) throws IOException {
    this.path = path;
    this.name = path;
    this.opened = FileStamp.of(path);
    this.channel = FileChannel.open(path, StandardOpenOption.READ);
  }

  long size() throws IOException {
    return channel.size();
  }

  /** As {@link FileChannel#read(ByteBuffer, long)}. */
  int read(ByteBuffer dst, long position) throws IOException {
    int count = channel.read(dst, position);
    if (count >= 0 && !now().equals(opened)) {
      throw changed(path);
    }
    return count;
  }

  static CheckpointException changed(Path path) {
    return new CheckpointException(path, "it was changed while it was being read; load it again");
  }

  private FileStamp now() throws IOException {
    FileStamp named = FileStamp.of(name);
    if (named.isOfSameFile(opened)) {
      return named;
    }
    try (DirectoryStream<Path> descriptors = Files.newDirectoryStream(DESCRIPTORS)) {
      for (Path descriptor : descriptors) {
        FileStamp open = FileStamp.of(descriptor);
        if (open.isOfSameFile(opened)) {
          name = descriptor;
          return open;
        }
      }
      return opened;
    } catch (IOException | DirectoryIteratorException otherSystem) {
      return opened;
    }
  }

  @Override
  public void close() throws IOException {
    channel.close();
  }
}
