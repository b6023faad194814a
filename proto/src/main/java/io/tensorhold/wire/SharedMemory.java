package io.tensorhold.wire;

import java.io.IOException;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.channels.FileChannel.MapMode;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.nio.file.attribute.PosixFilePermissions;
import java.security.SecureRandom;
import java.util.HexFormat;
import java.util.Set;
import java.util.regex.Pattern;

/**
 * Memory that a client and a server on one host both map: a file of the system's memory file
 * system, which is unlinked once both have mapped it.
 *
 * <p>A process that can write to such a file can also truncate it while the other uses it, so it is
 * shared by processes of one user only, who could kill each other anyway.
 */
public final class SharedMemory {
  /** Most bytes that are shared at once. */
  public static final int MOST_BYTES = 64 << 20;

  private static final Path FOLDER = Path.of("/dev/shm");
  private static final String PREFIX = "tensorhold-";
  private static final Pattern NAME = Pattern.compile(PREFIX + "[0-9a-f]{32}");
  private static final int CHUNK_BYTES = 1 << 20;

  private SharedMemory() {}

  /** A random name that can't be guessed. */
  public static String newName() {
    byte[] random = new byte[16];
    new SecureRandom().nextBytes(random);
    return PREFIX + HexFormat.of().formatHex(random);
  }

  /**
   * Creates and maps the memory.
   *
   * @throws IOException if the system has no such memory, or not so much of it
   */
  public static MemorySegment create(String name, int bytes) throws IOException {
    Path file = FOLDER.resolve(name);
    var ours = PosixFilePermissions.asFileAttribute(PosixFilePermissions.fromString("rw-------"));
    Set<StandardOpenOption> fresh =
        Set.of(StandardOpenOption.CREATE_NEW, StandardOpenOption.READ, StandardOpenOption.WRITE);
    try (FileChannel channel = FileChannel.open(file, fresh, ours)) {
      ByteBuffer zeros = ByteBuffer.allocateDirect(CHUNK_BYTES);
      for (int at = 0; at < bytes; ) { // what is only mapped may turn out not to be there
        at += channel.write(zeros.clear().limit(Math.min(CHUNK_BYTES, bytes - at)));
      }
      return channel.map(MapMode.READ_WRITE, 0, bytes, Arena.ofAuto());
    } catch (IOException | RuntimeException e) {
      delete(name);
      throw e;
    }
  }

  /**
   * Maps memory that another process has created, and unlinks it. Any local user can list the name
   * and send it too, so only the caller whose unlink succeeds gets the memory. Callers take turns,
   * or one could free the name for another file between the check of the owner and the mapping.
   *
   * @throws IOException if it does not exist, or belongs to another user
   */
  public static synchronized MemorySegment open(String name, int bytes, Arena arena)
      throws IOException {
    if (!NAME.matcher(name).matches() || bytes < 1 || bytes > MOST_BYTES) {
      throw new IOException(
          "shared memory: name=\"%s\" bytes=%d allowed=%s and 1 to %d bytes"
              .formatted(name, bytes, NAME, MOST_BYTES));
    }
    Path file = FOLDER.resolve(name);
    try {
      requireOwn(file);
      MemorySegment memory = map(file, bytes, arena);
      Files.delete(file);
      return memory;
    } catch (NoSuchFileException e) {
      throw new IOException("no shared memory %s on this host".formatted(name), e);
    }
  }

  private static void requireOwn(Path file) throws IOException {
    Object owner = Files.getAttribute(file, "unix:uid", LinkOption.NOFOLLOW_LINKS);
    Object own = Files.getAttribute(Path.of("/proc/self"), "unix:uid");
    if (!owner.equals(own)) {
      throw new IOException(
          "shared memory of another user: value=%s allowed=%s".formatted(owner, own));
    }
  }

  private static MemorySegment map(Path file, int bytes, Arena arena) throws IOException {
    try (FileChannel channel =
        FileChannel.open(
            file, StandardOpenOption.READ, StandardOpenOption.WRITE, LinkOption.NOFOLLOW_LINKS)) {
      if (channel.size() < bytes) {
        throw new IOException(
            "shared memory has %d bytes instead of %d".formatted(channel.size(), bytes));
      }
      return channel.map(MapMode.READ_WRITE, 0, bytes, arena);
    }
  }

  /** Unlinks the file; processes that have mapped it keep the memory. */
  public static void delete(String name) {
    try {
      Files.deleteIfExists(FOLDER.resolve(name));
    } catch (IOException stays) {
      // It is a few megabytes until the system starts anew.
    }
  }
}
