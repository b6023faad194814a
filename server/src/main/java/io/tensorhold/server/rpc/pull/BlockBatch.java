package io.tensorhold.server.rpc.pull;

import com.google.protobuf.ByteString;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.store.BlockLayout;
import io.tensorhold.wire.Sha256;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/** The blocks of one message: their headers and their memory, until {@link #release}. */
public final class BlockBatch {
  private final PullRequest asked;
  private final List<BlockHeader> headers = new ArrayList<>();
  private final List<MemorySegment> pieces = new ArrayList<>();
  private final List<Runnable> releases = new ArrayList<>();
  private final Map<Zeros, BlockHeader> ofZeros = new HashMap<>();
  private long bytes;
  private long headerBytes;
  private long read;

  /** Unwritten blocks whose checksums are equal. A tensor can have millions. */
  private record Zeros(long parameter, int elements, Codec form) {}

  /** An empty message for blocks of the version, and in the form, that a pull requests. */
  public BlockBatch(PullRequest asked) {
    this.asked = asked;
  }

  /** Bytes of a block in a codec; null: as it is stored. */
  public static long bytes(ParameterRecord parameter, int block, @Nullable Codec codec) {
    return codec == null
        ? parameter.weightBytes(block)
        : codec.bytes(parameter.dtype(), parameter.elementsIn(block));
  }

  /** Adds a block in a codec; null: as it is stored. */
  public void add(ShardState state, ParameterRecord parameter, int block, @Nullable Codec codec) {
    if (asked.getSince() != 0) {
      addSince(state, parameter, block);
      return;
    }
    if (asked.getChecksums()) {
      addChecksum(state, parameter, block, codec);
      return;
    }
    BlockBuffer buffer = read(state, parameter, block, asked.getVersion());
    MemorySegment weights =
        asked.getStored() ? buffer.sealed() : BlockLayout.weights(buffer.memory());
    long logIndex = BlockLayout.logIndex(buffer.memory());
    long step = BlockLayout.step(buffer.memory());
    Codec sent = codec == null ? parameter.codec() : codec;
    BlockHeader.Builder header = header(parameter, block, sent);
    if (sent == parameter.codec()) {
      if (!asked.getStored()) { // what is stored has its own
        header.setCrc32C(buffer.weightsChecksum()).setHasCrc(true);
      }
      releases.add(buffer::release);
    } else {
      MemorySegment encoded;
      try {
        encoded = encode(parameter, block, weights, sent);
      } finally {
        buffer.release();
      }
      weights = encoded;
      header.setCrc32C(BlockLayout.checksumOf(encoded)).setHasCrc(true);
      releases.add(() -> OffHeap.free(encoded));
    }
    add(header.setLogIndex(logIndex).setStep(step), weights);
  }

  private BlockBuffer read(ShardState state, ParameterRecord parameter, int block, long version) {
    read += parameter.weightBytes(block);
    return version == 0 ? state.read(parameter, block) : state.read(parameter, block, version);
  }

  /** Adds the checksum of a block in a codec. */
  private void addChecksum(
      ShardState state, ParameterRecord parameter, int block, @Nullable Codec codec) {
    Codec form = codec == null ? parameter.codec() : codec;
    BlockHeader.Builder header = header(parameter, block, form).setHasCrc(true);
    // Before the read: a push in between then shows as a later write when the block is pulled.
    var write =
        asked.getLastWrites() ? state.lastWrite(parameter, block, asked.getVersion()) : null;
    if (write != null) {
      header.getLastWriteBuilder().setParameterId(write.parameter()).setLogIndex(write.logIndex());
    }
    if (write != null && write.parameter() == 0) { // it was never written
      BlockHeader zeros =
          ofZeros.computeIfAbsent(
              new Zeros(parameter.id(), parameter.elementsIn(block), form),
              _ -> {
                read += parameter.weightBytes(block);
                return checksums(parameter.zeroBlock(block), parameter, block, form);
              });
      add(header.mergeFrom(zeros).build());
    } else {
      BlockBuffer buffer = read(state, parameter, block, asked.getVersion());
      add(header.mergeFrom(checksums(buffer, parameter, block, form)).build());
    }
  }

  /** A header with nothing but the checksums of a block, which is released. */
  private BlockHeader checksums(
      BlockBuffer buffer, ParameterRecord parameter, int block, Codec form) {
    BlockHeader.Builder header = BlockHeader.newBuilder();
    try {
      MemorySegment weights = BlockLayout.weights(buffer.memory());
      if (form == parameter.codec()) {
        header.setCrc32C(buffer.weightsChecksum()).setSha256(sha256IfAsked(weights));
      } else {
        MemorySegment encoded = encode(parameter, block, weights, form);
        header.setCrc32C(BlockLayout.checksumOf(encoded)).setSha256(sha256IfAsked(encoded));
        OffHeap.free(encoded);
      }
    } finally {
      buffer.release();
    }
    return header.build();
  }

  private ByteString sha256IfAsked(MemorySegment weights) {
    return asked.getSha256() ? Sha256.of(weights) : ByteString.EMPTY;
  }

  private static BlockHeader.Builder header(ParameterRecord parameter, int block, Codec codec) {
    return BlockHeader.newBuilder()
        .setParameterId(parameter.id())
        .setBlock(block)
        .setCodecValue(codec.id());
  }

  private void add(BlockHeader.Builder header, MemorySegment payload) {
    pieces.add(payload);
    bytes += payload.byteSize();
    add(header.setPayloadBytes((int) payload.byteSize()).build());
  }

  private void add(BlockHeader header) {
    headers.add(header);
    headerBytes += header.getSerializedSize();
  }

  /** Adds what changed of a block since a version that the caller has. */
  private void addSince(ShardState state, ParameterRecord parameter, int block) {
    BlockHeader.Builder header = header(parameter, block, parameter.codec());
    if (state.unchanged(parameter, block, asked.getSince(), asked.getVersion())) {
      add(header.setUnchanged(true).build());
      return;
    }
    BlockBuffer now = read(state, parameter, block, asked.getVersion());
    try {
      addChanged(state, parameter, header, now);
    } finally {
      now.release();
    }
  }

  /** Retains the block only if it is sent whole: nothing but payloads counts as response memory. */
  private void addChanged(
      ShardState state, ParameterRecord parameter, BlockHeader.Builder header, BlockBuffer now) {
    MemorySegment weights = BlockLayout.weights(now.memory());
    int width = BlockDelta.width(parameter.codec());
    BlockDelta delta = null;
    if (width > 0) {
      BlockBuffer before = state.read(parameter, header.getBlock(), asked.getSince());
      try {
        delta = BlockDelta.of(BlockLayout.weights(before.memory()), weights, width);
      } finally {
        before.release();
      }
    }
    if (delta != null && delta.isEmpty()) { // it changed, and changed back
      add(header.setUnchanged(true).build());
      return;
    }
    header
        .setLogIndex(BlockLayout.logIndex(now.memory()))
        .setStep(BlockLayout.step(now.memory()))
        .setCrc32C(now.weightsChecksum())
        .setHasCrc(true);
    if (delta == null) {
      releases.add(now.retain()::release);
      add(header, weights);
    } else {
      MemorySegment values = delta.values(weights);
      releases.add(() -> OffHeap.free(values));
      delta.describe(header);
      add(header, values);
    }
  }

  private static MemorySegment encode(
      ParameterRecord parameter, int block, MemorySegment weights, Codec codec) {
    int elements = parameter.elementsIn(block);
    long bytes = codec.bytes(parameter.dtype(), elements);
    if (codec == Codec.F32) {
      MemorySegment encoded = OffHeap.allocate(bytes);
      parameter.codec().decode(Kernels.best(), weights, 0, encoded, 0, elements);
      return encoded;
    }
    MemorySegment values = OffHeap.allocate(4L * elements);
    try {
      parameter.codec().decode(Kernels.best(), weights, 0, values, 0, elements);
      MemorySegment encoded = OffHeap.allocate(bytes);
      codec.encode(Kernels.best(), values, 0, encoded, 0, elements);
      return encoded;
    } finally {
      OffHeap.free(values);
    }
  }

  public List<BlockHeader> headers() {
    return headers;
  }

  public List<MemorySegment> pieces() {
    return pieces;
  }

  /** Bytes of the payload. */
  public long bytes() {
    return bytes;
  }

  /** Bytes of the headers. */
  long headerBytes() {
    return headerBytes;
  }

  /** Stored bytes of the blocks that were read. */
  long read() {
    return read;
  }

  public void release() {
    releases.forEach(Runnable::run);
    releases.clear();
  }
}
