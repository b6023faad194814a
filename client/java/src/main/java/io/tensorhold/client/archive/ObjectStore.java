package io.tensorhold.client.archive;

import java.io.Closeable;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.time.Instant;
import java.util.List;

/**
 * Named objects that are whole or not there: what an archive needs of a folder or a bucket.
 *
 * <p>Names are ASCII letters, digits, {@code . _ -} and slashes between parts. Thread-safe.
 */
public interface ObjectStore extends Closeable {
  /**
   * An object as a listing shows it.
   *
   * @param cold whether it can't be read until somebody has had it brought back, as from Glacier
   */
  record Entry(String name, long bytes, Instant written, boolean cold) {
    /** One that can be read. */
    public Entry(String name, long bytes, Instant written) {
      this(name, bytes, written, false);
    }
  }

  /**
   * Writes an object, durably when this returns.
   *
   * @param content from its position to its limit
   * @return false if there is an object of this name: it stays as it is
   */
  boolean create(String name, ByteBuffer content) throws IOException;

  /**
   * Reads a part of an object until the target is full.
   *
   * @throws java.io.FileNotFoundException if there is no such object
   * @throws java.io.EOFException if it ends before
   */
  void read(String name, long offset, ByteBuffer target) throws IOException;

  /** The objects whose names begin so, in any order. */
  List<Entry> list(String prefix) throws IOException;

  /** Deletes an object; one that is not there is as good as deleted. */
  void delete(String name) throws IOException;

  /** Where it is, for people. */
  @Override
  String toString();
}
