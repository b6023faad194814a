package io.tensorhold.client.checkpoint;

import java.io.Closeable;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.channels.FileLock;
import java.nio.channels.OverlappingFileLockException;
import java.nio.file.FileSystemException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.nio.file.StandardOpenOption;
import java.nio.file.attribute.PosixFilePermission;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/**
 * New values for the tensors of a safetensors file, written to a copy beside it that takes its
 * place when it is whole. Until then the file is as it was.
 *
 * <p>Closed without {@link #commit}, the copy stays, and the next edit of the file goes on with it:
 * whoever writes finds out by reading what is there already.
 */
public final class SafetensorsEdit implements Closeable {
  private final Path file;
  private final Path copy;
  private final FileChannel channel;
  private final Map<String, Long> begins = new HashMap<>();
  private @Nullable Set<PosixFilePermission> permissions;

  private SafetensorsEdit(Path file, Path copy, FileChannel channel, SafetensorsHeader header) {
    this.file = file;
    this.copy = copy;
    this.channel = channel;
    header.tensors().forEach(t -> begins.put(t.entry().name(), header.dataStart() + t.begin()));
  }

  /**
   * Begins an edit, or goes on with one.
   *
   * @param tensors that the file must have, in any order, and no others
   * @throws CheckpointException if it is no whole and valid safetensors file, has other tensors, or
   *     is edited by another process
   */
  public static SafetensorsEdit open(Path file, List<TensorSpec> tensors) throws IOException {
    if (!file.toString().endsWith(".safetensors")) {
      throw new CheckpointException(file, "only a .safetensors file can be brought up to date");
    }
    Path copy = file.toAbsolutePath().resolveSibling("." + file.getFileName() + ".update");
    try (OpenFile old = OpenFile.open(file)) {
      SafetensorsHeader header = SafetensorsHeader.parse(old, HeapBudget.ofHeap(old.path()));
      requireTensors(file, header, tensors);
      FileChannel channel =
          FileChannel.open(
              copy, StandardOpenOption.CREATE, StandardOpenOption.READ, StandardOpenOption.WRITE);
      try {
        if (lock(channel) == null || !Files.exists(copy)) {
          throw new CheckpointException(file, "another process is bringing it up to date");
        }
        if (!begun(old, header, channel)) {
          copy(old, channel);
        }
        return new SafetensorsEdit(file.toAbsolutePath(), copy, channel, header);
      } catch (Throwable e) {
        channel.close();
        throw e;
      }
    }
  }

  private static void requireTensors(Path file, SafetensorsHeader header, List<TensorSpec> tensors)
      throws CheckpointException {
    Map<String, TensorSpec> missing = new LinkedHashMap<>();
    tensors.forEach(tensor -> missing.put(tensor.name(), tensor));
    for (SafetensorsHeader.Located located : header.tensors()) {
      TensorEntry entry = located.entry();
      TensorSpec seen = new TensorSpec(entry.name(), entry.dtype(), entry.shape());
      TensorSpec wanted = missing.remove(entry.name());
      if (!seen.equals(wanted)) {
        throw new CheckpointException(
            file,
            "tensor %s is %s%s there, and %s in the model: export it anew"
                .formatted(
                    CheckpointException.quote(entry.name()),
                    seen.dtype(),
                    seen.shape(),
                    wanted == null ? "missing" : wanted.dtype() + "" + wanted.shape()));
      }
    }
    for (String name : missing.keySet()) {
      throw new CheckpointException(
          file,
          "has no tensor %s, as the model has: export it anew"
              .formatted(CheckpointException.quote(name)));
    }
  }

  private static @Nullable FileLock lock(FileChannel channel) throws IOException {
    try {
      return channel.tryLock();
    } catch (OverlappingFileLockException e) {
      return null; // held in this process
    }
  }

  /** Whether the copy is one of a file with the same tensors in the same places. */
  private static boolean begun(OpenFile old, SafetensorsHeader header, FileChannel copy)
      throws IOException {
    if (copy.size() != old.size()) {
      return false;
    }
    ByteBuffer before = ByteBuffer.allocate((int) header.dataStart());
    ByteBuffer now = ByteBuffer.allocate((int) header.dataStart());
    old.read(0, before);
    while (now.hasRemaining() && copy.read(now, now.position()) >= 0) {}
    return before.flip().equals(now.flip());
  }

  private static void copy(OpenFile old, FileChannel copy) throws IOException {
    copy.truncate(0);
    try (FileChannel from = FileChannel.open(old.path(), StandardOpenOption.READ)) {
      for (long at = 0; at < old.size(); ) {
        long count = from.transferTo(at, old.size() - at, copy.position(at));
        if (count <= 0) {
          throw new CheckpointException(old.path(), "was changed while it was being read");
        }
        at += count;
      }
    }
  }

  /** Fills {@code target} with bytes of a tensor as they are in the copy now. */
  public void read(String tensor, long offset, ByteBuffer target) throws IOException {
    long at = begins.get(tensor) + offset;
    while (target.hasRemaining()) {
      int count = channel.read(target, at);
      if (count < 0) {
        throw new CheckpointException(copy, "ended at byte %d: it was changed".formatted(at));
      }
      at += count;
    }
  }

  /** Writes what {@code data} has left into a tensor of the copy. */
  public void write(String tensor, long offset, ByteBuffer data) throws IOException {
    long at = begins.get(tensor) + offset;
    while (data.hasRemaining()) {
      at += channel.write(data, at);
    }
  }

  /** Puts the copy on disk and notes the permissions of the file, which may then be deleted. */
  public void prepare() throws IOException {
    channel.force(true);
    try {
      permissions = Files.getPosixFilePermissions(file);
    } catch (UnsupportedOperationException | FileSystemException e) {
      // This file system has none, or the file is gone.
    }
  }

  /** Puts the copy on disk, and in the place of the file, with its permissions. */
  public void commit() throws IOException {
    prepare();
    try {
      if (permissions != null) {
        Files.setPosixFilePermissions(copy, permissions);
      }
    } catch (UnsupportedOperationException | FileSystemException e) {
      // This file system does not let them be changed.
    }
    Files.move(copy, file, StandardCopyOption.ATOMIC_MOVE, StandardCopyOption.REPLACE_EXISTING);
    NewFile.force(file.resolveSibling("."));
  }

  @Override
  public void close() throws IOException {
    channel.close();
  }
}
