package io.tensorhold.client.internal.engine;

import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.SafetensorsLayout;
import io.tensorhold.client.checkpoint.SafetensorsLayout.Extent;
import io.tensorhold.client.checkpoint.TensorAlias;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.client.checkpoint.TensorSpec;
import java.io.Closeable;
import java.io.EOFException;
import java.io.IOException;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.channels.OverlappingFileLockException;
import java.nio.file.DirectoryStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.nio.file.attribute.BasicFileAttributes;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/**
 * The weights that an engine has after the last update that was written for it: a safetensors file
 * with the tensors of its checkpoint, which is read through a mapping and written in place.
 */
public final class EngineWeights implements Closeable {
  private static final int CHUNK_BYTES = 8 << 20;

  /** Files that stand for a checkpoint of several. */
  private static final Pattern PART = Pattern.compile(".*(?:\\.index\\.json|-\\d+-of-\\d+\\.\\w+)");

  /** Files beside a checkpoint that engines do not load. */
  private static final Pattern TRAINING_STATE =
      Pattern.compile("(?:training_args|optimizer)\\.bin|(?:optimizer|scheduler|scaler)\\.pt");

  /** The locks of this process, by the identity of their files. */
  private static final Map<Object, FileChannel> LOCKS = new HashMap<>();

  /** A locked file, and what tells it from another one that takes its name. */
  private record Lock(Path path, FileChannel file, Object identity) {}

  private final Path path;
  private final Lock lock;
  private final FileChannel file;
  private final Map<String, Extent> extents = new LinkedHashMap<>();
  private final ByteBuffer header;
  private final MemorySegment mapped;
  private final boolean found;

  private EngineWeights(
      Path path, Lock lock, FileChannel file, SafetensorsLayout layout, boolean found)
      throws IOException {
    this.path = path;
    this.lock = lock;
    this.file = file;
    this.found = found;
    this.header = layout.header();
    layout.extents().forEach(extent -> extents.put(extent.spec().name(), extent));
    this.mapped = file.map(FileChannel.MapMode.READ_ONLY, 0, layout.bytes(), Arena.ofAuto());
  }

  /** Opens the file, or makes one with room for the tensors of the engine's checkpoint. */
  public static EngineWeights open(Path path, Checkpoint checkpoint) throws IOException {
    Lock lock = lock(path.resolveSibling(".lock"));
    try {
      return open(path, lock, checkpoint);
    } catch (Throwable e) {
      lock.file().close();
      throw e;
    }
  }

  private static EngineWeights open(Path path, Lock lock, Checkpoint checkpoint)
      throws IOException {
    SafetensorsLayout layout =
        SafetensorsLayout.of(path, tensorsOf(checkpoint), Map.of("format", "pt"));
    FileChannel file =
        FileChannel.open(
            path, StandardOpenOption.CREATE, StandardOpenOption.READ, StandardOpenOption.WRITE);
    try {
      boolean found = begins(file, layout);
      if (!found) {
        file.truncate(0);
        file.write(ByteBuffer.allocate(1), layout.bytes() - 1);
      }
      return new EngineWeights(path, lock, file, layout, found);
    } catch (Throwable e) {
      file.close();
      throw e;
    }
  }

  /** Makes the file anew for other tensors. The result takes the place of this, and its lock. */
  public EngineWeights replacedFor(Checkpoint checkpoint) throws IOException {
    EngineWeights other = open(path, lock, checkpoint);
    file.close();
    return other;
  }

  /**
   * Locks a file that nothing else opens: the system releases a lock when its process closes the
   * file anywhere. So one that this process has locked is not opened again.
   */
  private static synchronized Lock lock(Path path) throws IOException {
    LOCKS.values().removeIf(file -> !file.isOpen());
    if (Files.exists(path) && LOCKS.containsKey(identity(path))) {
      throw new IOException(
          "this process writes to %s already: close it first, or name another folder"
              .formatted(path.getParent()));
    }
    FileChannel file = FileChannel.open(path, StandardOpenOption.CREATE, StandardOpenOption.WRITE);
    try {
      if (file.tryLock() != null) {
        Lock lock = new Lock(path, file, identity(path));
        LOCKS.put(lock.identity(), file);
        return lock;
      }
    } catch (OverlappingFileLockException e) {
      // held by a copy of this class in another class loader
    }
    file.close();
    throw new IOException(
        "another process writes to %s: end it, or name another folder".formatted(path.getParent()));
  }

  /** Whether its folder is still the one that was locked: others may write to a new one. */
  public boolean inPlace() {
    try {
      return identity(lock.path()).equals(lock.identity());
    } catch (IOException gone) {
      return false;
    }
  }

  /** Refuses to go on unless nobody else can write to its folder. */
  public void requireLocked() throws IOException {
    if (!lock.file().isOpen() || !file.isOpen()) {
      throw new IOException(
          "%s was closed, or a thread that wrote to it was interrupted: close it and open it again"
              .formatted(path.getParent()));
    }
    if (!inPlace()) {
      throw new IOException(
          "%s or its .lock was deleted or replaced: start this program again, and the engine if the updates are gone"
              .formatted(path.getParent()));
    }
  }

  private static Object identity(Path file) throws IOException {
    Object key = Files.readAttributes(file, BasicFileAttributes.class).fileKey();
    return key == null ? file.toRealPath() : key;
  }

  /** The tensors that an engine finds in a checkpoint. */
  public static List<TensorSpec> tensorsOf(Checkpoint checkpoint) {
    return stored(checkpoint).stream()
        .map(tensor -> new TensorSpec(tensor.name(), tensor.dtype(), tensor.shape()))
        .toList();
  }

  /** By the name of a tensor, how many files of a folder have it, of those that a glob matches. */
  static Map<String, Integer> copies(Path folder, String glob) throws IOException {
    Map<String, Integer> copies = new HashMap<>();
    try (DirectoryStream<Path> files = Files.newDirectoryStream(folder, "[!.]" + glob)) {
      for (Path file : files) {
        if (TRAINING_STATE.matcher(String.valueOf(file.getFileName())).matches()) {
          continue;
        }
        try (Checkpoint opened = Checkpoint.openFile(file)) {
          stored(opened).forEach(one -> copies.merge(one.name(), 1, Integer::sum));
        }
      }
    }
    return copies;
  }

  /** The tensors that an engine finds there: safetensors has no second name of the same bytes. */
  static List<TensorEntry> stored(Checkpoint checkpoint) {
    Set<String> aliases =
        checkpoint.format().equals("safetensors")
            ? checkpoint.aliases().stream().map(TensorAlias::name).collect(Collectors.toSet())
            : Set.of();
    return checkpoint.tensors().stream().filter(one -> !aliases.contains(one.name())).toList();
  }

  /**
   * The sums of the sizes and of the times of a checkpoint's files, which tell whether any of them
   * was replaced, also by an older one.
   */
  public static String state(Path checkpoint) throws IOException {
    long bytes = 0;
    long changed = 0;
    boolean part = !Files.isDirectory(checkpoint) && PART.matcher(checkpoint.toString()).matches();
    Path whole = part ? checkpoint.toAbsolutePath().getParent() : checkpoint;
    try (Stream<Path> files = Files.isDirectory(whole) ? Files.list(whole) : Stream.of(whole)) {
      for (Path file : files.filter(EngineWeights::isWeights).toList()) {
        bytes += Files.size(file);
        changed += Files.getLastModifiedTime(file).toMillis();
      }
    }
    return bytes + " bytes, changed at " + changed;
  }

  private static boolean isWeights(Path file) {
    String name = String.valueOf(file.getFileName());
    return !name.startsWith(".")
        && Checkpoint.SUFFIXES.stream().anyMatch(name::endsWith)
        && Files.exists(file); // a link may lead nowhere
  }

  private static boolean begins(FileChannel file, SafetensorsLayout layout) throws IOException {
    ByteBuffer header = ByteBuffer.allocate(layout.header().remaining());
    while (header.hasRemaining() && file.read(header, header.position()) >= 0) {}
    return file.size() == layout.bytes() && header.flip().equals(layout.header());
  }

  /** Whether the file was there, and had its header. */
  public boolean found() {
    return found;
  }

  /**
   * Gives the file its header, by which it is found again: not before {@link EngineLedger} says
   * what it has.
   */
  public void keep() throws IOException {
    write(0, header.duplicate());
  }

  /** Gives the tensors the values of the engine's checkpoint. */
  public void reset(Checkpoint checkpoint) throws IOException {
    ByteBuffer values = ByteBuffer.allocateDirect(CHUNK_BYTES);
    for (TensorEntry tensor : stored(checkpoint)) {
      for (long at = 0; at < tensor.bytes(); at += CHUNK_BYTES) {
        checkpoint.read(
            tensor, at, values.clear().limit((int) Math.min(CHUNK_BYTES, tensor.bytes() - at)));
        write(tensor.name(), at, MemorySegment.ofBuffer(values.flip()));
      }
    }
  }

  /**
   * Copies the file, which is a whole and valid one between updates. It is not opened by its name,
   * which may have been deleted or replaced.
   */
  void copyTo(Path target) throws IOException {
    try (FileChannel copy =
        FileChannel.open(target, StandardOpenOption.CREATE_NEW, StandardOpenOption.WRITE)) {
      for (long at = 0; at < size(); ) {
        long copied = file.transferTo(at, size() - at, copy);
        if (copied == 0) {
          throw new EOFException("%s was cut short: start this program again".formatted(path));
        }
        at += copied;
      }
    }
  }

  /** Size of the file. */
  public long size() {
    return mapped.byteSize();
  }

  /** The tensors that the engine's checkpoint has. */
  public List<TensorSpec> tensors() {
    return extents.values().stream().map(Extent::spec).toList();
  }

  /** Bytes of one element; 1 where elements share bytes. */
  public int width(String tensor) {
    return Math.max(1, extents.get(tensor).spec().dtype().bits() / Byte.SIZE);
  }

  /** The present bytes of a tensor. */
  public MemorySegment bytes(String tensor) {
    Extent extent = extents.get(tensor);
    return mapped.asSlice(extent.begin(), extent.bytes());
  }

  /** Writes a part of a tensor. */
  public void write(String tensor, long offset, MemorySegment values) throws IOException {
    write(extents.get(tensor).begin() + offset, values.asByteBuffer());
  }

  /** Not through the mapping, where a full disk would end the process. */
  private void write(long position, ByteBuffer bytes) throws IOException {
    long at = position;
    while (bytes.hasRemaining()) {
      at += file.write(bytes, at);
    }
  }

  @Override
  public void close() throws IOException {
    try {
      file.close();
    } finally {
      lock.file().close();
    }
  }
}
