package io.tensorhold.http;

import com.google.protobuf.ByteString;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Reader;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.http.ModelFile.Own;
import io.tensorhold.http.ModelFile.Part;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.BlockRange;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.PullHeader;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.UploadedFile;
import io.tensorhold.server.app.HttpListener;
import io.tensorhold.wire.Crc32c;
import io.tensorhold.wire.ParsedSize;
import io.tensorhold.wire.frame.Frame;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * A model in one state, as files. A sealed version keeps its state. The present state is known by
 * its {@link BlockStamps}, and a block that has changed by now is not given out: a file never has
 * parts of two states.
 */
final class Snapshot {
  /** How old a replica may be that answers for a version, which does not change. */
  private static final int STALE_MS = 60_000;

  /**
   * Limit of {@link #declaredBytes}. A model costs nothing to declare, whatever its size, and an
   * OutOfMemoryError ends the server.
   */
  private static final long MAX_DECLARED_BYTES = Runtime.getRuntime().maxMemory() / 8;

  /** Heap of an uploaded file's objects, here and in a listing, and of each of its tensors. */
  private static final long FILE_HEAP = 400;

  private static final long PART_HEAP = 48;

  /** Checksums per pull: the client keeps objects for each block until it has arrived. */
  private static final int BATCH_BLOCKS = 16_384;

  /** Of all files. Aliases repeat blocks at no cost, and an ETag hashes each repetition. */
  private static final long MAX_FILE_BLOCKS = 1L << 30;

  /** Checksums that a virtual thread may hash; see {@link PlatformThreads}. */
  private static final int QUICK_BLOCKS = 512;

  private static final ByteBuffer ZEROS = ByteBuffer.allocateDirect(4096);

  private static final ParsedSize PARSED = ParsedSize.of(ModelSpec.getDescriptor());

  private final ModelHandle model;

  /** Checksums, of whichever files, that were pulled since a lookup was last seen to be wanted. */
  private long unaskedBlocks;

  private final long describedBytes;
  private final long version;
  private final Map<String, ModelFile> files;
  private final Map<String, UploadedFile> uploaded = new HashMap<>();

  /** The first file that was uploaded with each SHA-256. */
  private final Map<ByteString, ModelFile> bySha256 = new TreeMap<>(Hash.ORDER);

  private final Map<Encoded, BlockStamps> sums = new ConcurrentHashMap<>();

  /**
   * Whether {@link #sums} have last writes. They don't if the heap is too small, nor for the
   * present state of a checkpointed model, whose pushes get their log indexes later.
   */
  private final boolean withWrites;

  /** Of files with many blocks, by path and whether they have last writes. */
  private final Map<String, CompletableFuture<String>> fingerprints = new ConcurrentHashMap<>();

  /** Tensors whose {@link #sums} are complete. */
  private final Set<Encoded> measured = ConcurrentHashMap.newKeySet();

  /** Heap for checksums and file headers, which the size of the description does not bound. */
  private long declaredBytes;

  private record Encoded(long tensor, Codec codec) {
    static Encoded of(Part part) {
      return new Encoded(part.tensor().id(), part.codec());
    }
  }

  /**
   * A state that is not looked at yet. Makes no call to the cluster.
   *
   * @param version 0: the present state. Its files must get their ETags before threads share it
   * @param ggufEntries see {@link #ggufEntries}
   */
  Snapshot(ModelHandle model, long version, ByteBuffer ggufEntries) {
    this.declaredBytes = ggufEntries.capacity();
    this.model = model;
    this.version = version;
    this.describedBytes = heapBytes(model.model().getSpec());
    reserve(highRankBytes(model.model().getSpec()));
    List<UploadedFile> listed = model.model().getSpec().getFilesList();
    reserve(
        listed.stream().mapToLong(file -> FILE_HEAP + PART_HEAP * file.getTensorsCount()).sum());
    listed.stream().filter(FileHashes::hasOne).forEach(file -> uploaded.put(file.getName(), file));
    long stored = tensorsAndAttachments(model).stream().mapToLong(Parameter::blocks).sum();
    reserve(Integer.BYTES * stored);
    try {
      this.files = ModelFile.of(model, ggufEntries, this::reserve);
    } catch (IOException e) {
      throw new TensorholdException("REQUEST_INVALID", e.getMessage());
    }
    long writeBytes = BlockStamps.WRITE_BYTES * stored;
    this.withWrites =
        (version != 0 || model.model().getSpec().getDurability() != Durability.CHECKPOINTED)
            && writeBytes <= MAX_DECLARED_BYTES - declaredBytes;
    reserve(withWrites ? writeBytes : 0);
    files.forEach((path, file) -> bySha256.putIfAbsent(uploaded(path).getSha256(), file));
    long blocks = files.values().stream().mapToLong(Snapshot::blocks).sum();
    if (blocks > MAX_FILE_BLOCKS) {
      throw new TensorholdException(
          "REQUEST_INVALID",
          "blocks of model \"%s\" and its aliases: value=%d limit=%d; use tensorhold export"
              .formatted(model.name(), blocks, MAX_FILE_BLOCKS));
    }
  }

  private static long blocks(ModelFile file) {
    return file.parts().stream()
        .filter(part -> part.bytes() > 0)
        .mapToLong(part -> part.blocks(part.begin(), part.end()).getCount())
        .sum();
  }

  static List<Parameter> tensorsAndAttachments(ModelHandle model) {
    return Stream.concat(model.parameters().stream(), model.attachments().values().stream())
        .toList();
  }

  /** Pulls the GGUF entries of a model; empty if it has none. */
  static ByteBuffer ggufEntries(ModelHandle model, Reader reader) {
    Parameter entries = model.attachments().get(ModelFile.GGUF_ENTRIES);
    if (entries == null) {
      return ByteBuffer.allocate(0);
    }
    long bytes = entries.bytes(Codec.RAW);
    admit(model, 0, bytes);
    ByteBuffer content = ByteBuffer.allocate(Math.toIntExact(bytes));
    reader.pull(entries, null, MemorySegment.ofBuffer(content));
    return content;
  }

  private void reserve(long bytes) {
    admit(model, declaredBytes, bytes);
    declaredBytes += bytes;
  }

  private static void admit(ModelHandle model, long declaredBytes, long bytes) {
    if (bytes > MAX_DECLARED_BYTES - declaredBytes) {
      throw new TensorholdException(
          "REQUEST_INVALID",
          ("bytes of the block checksums and file headers of model \"%s\": value=%d or more,"
                  + " limit=%d; use tensorhold export, or raise TENSORHOLD_HEAP of the server")
              .formatted(model.name(), Math.max(bytes, declaredBytes + bytes), MAX_DECLARED_BYTES));
    }
    Lookup.countHeap(bytes);
  }

  ModelHandle model() {
    return model;
  }

  /** Estimated bytes of the heap that this and its model's description take. */
  long heapBytes() {
    return describedBytes + declaredBytes;
  }

  /** The part of it that follows from a specification; few bytes of one can become many objects. */
  static long heapBytes(ModelSpec spec) {
    return Math.max(tensorBytes(spec), PARSED.of(spec.toByteArray()));
  }

  /** The least that this is, which takes no time to find. */
  static long tensorBytes(ModelSpec spec) {
    return 1024L * (1 + ModelHandleCache.tensors(spec)) + 2L * spec.getSerializedSize();
  }

  /**
   * Heap of the dimensions that this leaves out: each is in four arrays, here and in the server.
   */
  private static long highRankBytes(ModelSpec spec) {
    IntStream ranks =
        IntStream.concat(
            spec.getParametersList().stream().mapToInt(one -> one.getDimsCount()),
            spec.getAliasesList().stream().mapToInt(one -> one.getDimsCount()));
    return 4L * Long.BYTES * ranks.map(rank -> Math.max(0, rank - 4)).sum();
  }

  Map<String, ModelFile> files() {
    return files;
  }

  /** What the model's specification says of a file; nothing if it was not uploaded with a hash. */
  UploadedFile uploaded(String path) {
    return uploaded.getOrDefault(path, UploadedFile.getDefaultInstance());
  }

  /** A file that was uploaded with a SHA-256, preferably that of a path; null if there is none. */
  @Nullable ModelFile uploadedWith(ByteString sha256, String path) {
    return files.containsKey(path) && uploaded(path).getSha256().equals(sha256)
        ? files.get(path)
        : bySha256.get(sha256);
  }

  /**
   * What clients cache a file under, for all revisions. Beside the {@link #fingerprint} it has what
   * the numbers in that stand for. It is as long as the hash of a file of this size, and of another
   * algorithm, so that no content has it as its hash.
   */
  String etag(Reader reader, ModelFile file) {
    Hash hash = new Hash("SHA-512").add(fingerprint(reader, file));
    hash.add(withWrites ? "writes" : version != 0 ? "version" : "checksums");
    hash.add(file.bytes()).add(file.own().size());
    file.own().forEach(own -> hash.add(own.begin()));
    file.parts()
        .forEach(
            part ->
                hash.add(part.begin()).add(part.codec().id()).add(part.tensor().blockElements()));
    return hash.hex(file.bytes() > FileHashes.GIT_BYTES ? 64 : 40);
  }

  /**
   * A hash that changes with the file's content, from its {@link BlockStamps}. Pinned digits of a
   * present state follow from it: do not change.
   */
  String fingerprint(Reader reader, ModelFile file) {
    return fingerprint(reader, file, withWrites);
  }

  private String fingerprint(Reader reader, ModelFile file, boolean writes) {
    measure(reader, file.parts());
    return blocks(file) > QUICK_BLOCKS
        ? fingerprints
            .computeIfAbsent(
                writes + "/" + file.name(),
                _ -> PlatformThreads.start("http-etag", () -> hash(file, writes)))
            .join()
        : hash(file, writes);
  }

  /**
   * The fingerprint that earlier releases gave a file of the present state, from checksums alone.
   */
  String formerFingerprint(Reader reader, ModelFile file) {
    return fingerprint(reader, file, false);
  }

  private String hash(ModelFile file, boolean writes) {
    Hash hash = new Hash();
    if (!writes && version != 0) {
      hash.add(model.id()).add(version);
    }
    file.own().forEach(own -> hash.add(own.bytes()));
    for (Part part : file.parts()) {
      hash.add(part.tensor().firstElement()).add(part.tensor().elements());
      // Of a view, only its own blocks: a tensor may have thousands of views.
      if (part.bytes() > 0) {
        BlockStamps ofTensor = sums.get(Encoded.of(part));
        BlockRange covered = part.blocks(part.begin(), part.end());
        for (int i = 0; i < covered.getCount(); i++) {
          ofTensor.addTo(hash, covered.getFirst() + i, writes);
        }
      }
    }
    return hash.hex(64);
  }

  /**
   * Asks for the checksums of tensors whose are not known yet. It holds no lock, since the reader
   * may wait for a rate: threads that measure a version at once write the same values.
   */
  private void measure(Reader reader, List<Part> parts) {
    Map<Codec, List<BlockRange>> missing = new TreeMap<>();
    Set<Encoded> asked = new HashSet<>();
    for (Part part : parts) {
      Parameter one = part.tensor();
      if (!measured.contains(Encoded.of(part)) && asked.add(Encoded.of(part))) {
        if (version != 0) { // it may be from a cache, where another lookup has counted it
          Lookup.countHeap(
              (long) one.blocks() * (Integer.BYTES + (withWrites ? BlockStamps.WRITE_BYTES : 0)));
        }
        sums.computeIfAbsent(Encoded.of(part), _ -> new BlockStamps(one.blocks(), withWrites));
        for (int first = 0; first < one.blocks(); first += BATCH_BLOCKS) {
          missing
              .computeIfAbsent(part.codec(), codec -> new ArrayList<>())
              .add(
                  TensorholdClient.range(one, first, Math.min(BATCH_BLOCKS, one.blocks() - first)));
        }
      }
    }
    missing.forEach((codec, ranges) -> pullSums(reader, codec, ranges));
    measured.addAll(asked);
  }

  /** Pulls the checksums of ranges, fewer than twice {@link #BATCH_BLOCKS} at a time. */
  private void pullSums(Reader reader, Codec codec, List<BlockRange> ranges) {
    int next = 0;
    while (next < ranges.size()) {
      if (unaskedBlocks >= BATCH_BLOCKS) {
        unaskedBlocks = 0;
        Lookup.requireWanted();
      }
      int first = next;
      for (int blocks = 0; next < ranges.size() && blocks < BATCH_BLOCKS; next++) {
        blocks += ranges.get(next).getCount();
        unaskedBlocks += ranges.get(next).getCount();
      }
      reader.pullLastWrites(
          model,
          ranges.subList(first, next),
          codec,
          (header, nothing) -> sums.get(new Encoded(header.getParameterId(), codec)).set(header));
    }
  }

  /**
   * Reads a part of a file.
   *
   * @throws TensorholdException VERSION_UNKNOWN if that is of another state by now
   */
  void read(Reader reader, ModelFile file, long offset, ByteBuffer target) {
    read(reader, file, offset, target, version == 0);
  }

  private void read(
      Reader reader, ModelFile file, long offset, ByteBuffer target, boolean compared) {
    long end = offset + target.remaining();
    MemorySegment memory = MemorySegment.ofBuffer(target);
    Map<Codec, Map<Long, List<Part>>> wanted = new TreeMap<>();
    long at = offset;
    List<Part> parts = file.between(offset, end);
    for (Part part : parts) {
      if (part.begin() > at) {
        memory.asSlice(at - offset, part.begin() - at).fill((byte) 0);
      }
      at = Math.min(end, part.end());
      wanted
          .computeIfAbsent(part.codec(), codec -> new HashMap<>())
          .computeIfAbsent(part.tensor().id(), id -> new ArrayList<>())
          .add(part);
    }
    memory.asSlice(at - offset).fill((byte) 0);
    if (compared) {
      measure(reader, parts);
    }
    wanted.forEach(
        (codec, byTensor) ->
            reader.pullBlocks(
                model,
                byTensor.values().stream()
                    .flatMap(List::stream)
                    .map(part -> part.blocks(offset, end))
                    .distinct()
                    .toList(),
                codec,
                (header, payload) -> {
                  if (compared) {
                    requireSame(header, codec, payload);
                  }
                  for (Part part : byTensor.get(header.getParameterId())) {
                    copy(part, header, payload, offset, memory);
                  }
                }));
    for (Own own : file.own()) {
      long from = Math.max(own.begin(), offset);
      long to = Math.min(own.end(), end);
      if (from < to) {
        MemorySegment bytes = MemorySegment.ofBuffer(own.bytes().duplicate().rewind());
        MemorySegment.copy(bytes, from - own.begin(), memory, from - offset, to - from);
      }
    }
    target.position(target.limit());
  }

  /**
   * The first bytes of a file as they are now. It needs no checksums, however large the file is.
   */
  byte[] head(Reader reader, ModelFile file, int maxBytes) {
    if (file.parts().size() > 1) { // no text is made of tensors, and each could take a whole block
      return new byte[0];
    }
    ByteBuffer head = ByteBuffer.allocate((int) Math.min(maxBytes, file.bytes()));
    read(reader, file, 0, head, false);
    return head.array();
  }

  private static void copy(
      Part part, BlockHeader header, MemorySegment payload, long offset, MemorySegment target) {
    long at = part.beginOf(header.getBlock());
    long from = Math.max(Math.max(at, part.begin()), offset);
    long to = Math.min(Math.min(at + payload.byteSize(), part.end()), offset + target.byteSize());
    if (from < to) {
      MemorySegment.copy(payload, from - at, target, from - offset, to - from);
    }
  }

  private void requireSame(BlockHeader header, Codec codec, MemorySegment payload) {
    if (version != 0) {
      return;
    }
    int sum = header.getHasCrc() ? header.getCrc32C() : Crc32c.of(payload);
    if (!sums.get(new Encoded(header.getParameterId(), codec)).matches(header, sum)) {
      throw new TensorholdException(
          "VERSION_UNKNOWN",
          "model \"%s\" has changed since: seal a version, and ask for that"
              .formatted(model.name()));
    }
  }

  /**
   * Bytes of a file in the memory of this server's blocks.
   *
   * @param frame closed when they were sent
   */
  record LocalBytes(List<ByteBuffer> bytes, Frame<PullHeader> frame) {
    /** Copies them, and needs the frame no more. */
    void copyTo(ByteBuffer target) {
      try (frame) {
        bytes.forEach(target::put);
      }
    }
  }

  /**
   * The bytes from one place in a file to another, if they are blocks of this server.
   *
   * @return null if they must be {@link #read} instead
   * @throws TensorholdException as that does
   */
  @Nullable LocalBytes localBytes(HttpListener.Blocks blocks, ModelFile file, long from, long to) {
    List<Part> parts = file.between(from, to);
    if (from < file.ownEnd() || parts.isEmpty()) {
      return null;
    }
    Codec codec = parts.getFirst().codec();
    boolean stored = parts.stream().allMatch(part -> part.codec() == part.tensor().codec());
    if (!stored && parts.stream().anyMatch(part -> part.codec() != codec)) {
      return null;
    }
    PullRequest.Builder request =
        PullRequest.newBuilder()
            .setModelId(model.id())
            .setVersion(version)
            .setMaxStalenessMs(version == 0 ? 0 : STALE_MS)
            .setCodecValue(stored ? 0 : codec.id());
    parts.forEach(part -> request.addBlocks(part.blocks(from, to)));
    Frame<PullHeader> frame = blocks.pull(request.build());
    if (frame == null) {
      return null;
    }
    boolean sent = false;
    try {
      List<ByteBuffer> bytes = slices(parts, request, frame, from, to);
      sent = bytes != null;
      return sent ? new LocalBytes(bytes, frame) : null;
    } finally {
      if (!sent) {
        frame.close();
      }
    }
  }

  private @Nullable List<ByteBuffer> slices(
      List<Part> parts, PullRequest.Builder asked, Frame<PullHeader> frame, long from, long to) {
    List<ByteBuffer> bytes = new ArrayList<>();
    Iterator<MemorySegment> payloads = frame.pieces().iterator();
    Iterator<BlockHeader> headers = frame.header().getBlocksList().iterator();
    long at = from;
    for (int i = 0; i <= parts.size(); i++) {
      long next = i == parts.size() ? to : Math.max(from, parts.get(i).begin());
      if (next - at > ZEROS.limit()) {
        return null;
      }
      if (next > at) {
        bytes.add(ZEROS.slice(0, (int) (next - at)));
        at = next;
      }
      for (int n = 0; i < parts.size() && n < asked.getBlocks(i).getCount(); n++) {
        Part part = parts.get(i);
        BlockHeader header = headers.next();
        MemorySegment payload = payloads.next();
        requireSame(header, part.codec(), payload);
        long begin = part.beginOf(header.getBlock());
        long end = Math.min(Math.min(begin + payload.byteSize(), part.end()), to);
        bytes.add(payload.asSlice(at - begin, end - at).asByteBuffer());
        at = end;
      }
    }
    return bytes;
  }
}
