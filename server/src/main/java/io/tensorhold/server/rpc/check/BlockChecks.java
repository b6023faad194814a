package io.tensorhold.server.rpc.check;

import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.BlockRange;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.catalog.ModelHyper;
import io.tensorhold.server.lookup.CachedModel;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.BlockPushValidator;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.wire.Crc32c;
import io.tensorhold.wire.ShardHash;
import io.tensorhold.wire.WireLimits;
import io.tensorhold.wire.frame.Frame;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/** Checks pulls and pushes of blocks against the catalog. */
public final class BlockChecks extends RequestChecks<PushHeader> {
  /** Checks against this server's replica of the catalog. */
  public BlockChecks(ServiceContext server) {
    super(server);
  }

  /** The shard of a block; see {@link CachedModel#placedAs}. */
  public int shardOf(long placedAs, int block) {
    return ShardHash.shard(placedAs, block, server.node().shardCount());
  }

  /**
   * Checks the codec and every range of a pull.
   *
   * @return the codec that the blocks are sent in; null: as they are stored
   */
  public @Nullable Codec check(CachedModel cached, PullRequest pull) {
    Codec codec = pullCodec(pull.getCodecValue());
    boolean asStored = pull.getStored() || pull.getSince() != 0;
    if (codec != null && asStored) {
      throw new Refusal(
              Reason.CODEC_INVALID,
              "what is stored is pulled as it is stored: leave the codec out, value=%s"
                  .formatted(codec.label()))
          .with("value", codec.label());
    }
    if (pull.getChecksums() && asStored) {
      throw new Refusal(
          Reason.REQUEST_INVALID, "checksums are pulled alone: leave stored and since out");
    }
    for (BlockRange range : pull.getBlocksList()) {
      ParameterRecord parameter = cached.record(range.getParameterId());
      long end =
          Integer.toUnsignedLong(range.getFirst()) + Integer.toUnsignedLong(range.getCount());
      if (end > parameter.blocks()) {
        String name = cached.name(range.getParameterId());
        throw new Refusal(
                Reason.BLOCK_OUT_OF_RANGE,
                "%s has %d blocks: asked for %d to %d"
                    .formatted(
                        name,
                        parameter.blocks(),
                        Integer.toUnsignedLong(range.getFirst()),
                        end - 1))
            .with("parameter", name)
            .with("value", end - 1)
            .with("limit", parameter.blocks());
      }
      requireCodec(cached, parameter, codec);
    }
    return codec;
  }

  /** Checks that the blocks of a push can be sent in the codec that it asks for. */
  public static void checkUpdated(CachedModel cached, PushHeader push) {
    Codec codec = pullCodec(push.getPullCodecValue());
    for (BlockHeader block : push.getBlocksList()) {
      requireCodec(cached, cached.record(block.getParameterId()), codec);
    }
  }

  /** Refuses an encoding that a parameter can't be sent in. */
  private static void requireCodec(
      CachedModel cached, ParameterRecord parameter, @Nullable Codec codec) {
    Codec stored = parameter.codec();
    if (codec != null && codec.computable() != stored.computable()) {
      String name = cached.name(parameter.id());
      throw new Refusal(
              Reason.CODEC_INVALID,
              "%s is stored as %s and can't be pulled as %s"
                  .formatted(name, stored.label(), codec.label()))
          .with("parameter", name)
          .with("value", codec.label());
    }
  }

  /** Drops the runs of absent blocks: no check bounds them, and a waiting push keeps its header. */
  @Override
  public PushHeader envelope(PushHeader header) {
    PushHeader.Builder less = null;
    for (int i = 0; i < header.getBlocksCount(); i++) {
      BlockHeader block = header.getBlocks(i);
      if (block.getAbsent() && block.getRunsCount() > 0) {
        less = less == null ? header.toBuilder() : less;
        less.setBlocks(i, block.toBuilder().clearRuns());
      }
    }
    return less == null ? header : less.build();
  }

  @Override
  public ClientPush check(PushHeader push, Frame<PushHeader> frame) {
    CachedModel cached = model(push);
    Operation operation = operation(push.getOperationValue());
    int blocks = push.getBlocksCount();
    // A block with its optimizer state may be larger than any other push.
    boolean whole = operation == Operation.RESTORE && blocks == 1;
    checkPush(
        cached,
        push,
        blocks,
        frame.payloadBytes(),
        whole ? Limits.ENTRY_BYTES : WireLimits.PUSH_BYTES);
    if (blocks > WireLimits.PUSH_BLOCKS) {
      throw limit("blocks of a push", blocks, WireLimits.PUSH_BLOCKS);
    }
    List<Part> parts = new ArrayList<>(blocks);
    Set<ParameterRecord> parameters = new LinkedHashSet<>();
    long decoded = checkParts(cached, push, operation, frame.payloadBytes(), parts, parameters);
    ModelHyper hyper = hyper(cached, operation, push.getHyperList());
    if (operation == Operation.GRADIENT) {
      parts.replaceAll(part -> part.with(cached.hyper(part.parameter(), hyper, push.getStep())));
    }
    ScaleFactors ofStep = stepFactors(cached, push);
    BlockPush.Factors factors = partFactors(cached, operation, parts, ofStep);
    BlockPush received = PushPayload.receive(cached, push, operation, parts, factors, frame);
    BlockPush command =
        contributes(cached, operation)
            ? received.with(contribution(cached, push))
            : together(cached, operation) ? received : received.withoutAbsent();
    ClientPush.Step step = step(push, command, ofStep, hyper); // of the bytes that were sent
    if (cached.model().getSpec().hasDelayCompensation()
        && operation == Operation.GRADIENT
        && command.gradientScale() < 1
        && command.heldBytes() > 0
        && decoded <= WireLimits.PUSH_BYTES) {
      command = ClippedGradients.of(cached, command, decoded);
    }
    return new ClientPush(
        cached,
        push.getShard(),
        command,
        parameters,
        step,
        push.getExpectTerm(),
        decoded,
        new CompletableFuture<>());
  }

  /** Checks each block, adds its part and its parameter; returns the bytes of all as f32. */
  private long checkParts(
      CachedModel cached,
      PushHeader push,
      Operation operation,
      long payloadBytes,
      List<Part> parts,
      Set<ParameterRecord> parameters) {
    long most = push.getWithoutPayload() ? WireLimits.PUSH_BYTES : payloadBytes;
    long offset = 0;
    long touched = 0;
    long decoded = 0;
    for (BlockHeader block : push.getBlocksList()) {
      ParameterRecord parameter = cached.record(block.getParameterId());
      String name = cached.name(block.getParameterId());
      Part part;
      if (block.getAbsent()) {
        part = absent(name, operation, block);
        BlockPushValidator.checkBlock(name, parameter, operation, part);
      } else {
        part = part(name, block, most - offset).at(computedAt(cached, operation, block));
        BlockPushValidator.check(name, parameter, operation, part);
      }
      if (operation == Operation.RESTORE) {
        requireKnownToAll(name, parameter, part);
      }
      int shard = shardOf(cached.placedAs(parameter.id()), part.block());
      if (shard != push.getShard()) {
        throw new Refusal(
                Reason.REQUEST_INVALID,
                "block %d of %s lies on shard %d: value=%d"
                    .formatted(part.block(), name, shard, Integer.toUnsignedLong(push.getShard())))
            .with("parameter", name)
            .with("value", push.getShard())
            .with("expected", shard);
      }
      offset += part.payloadBytes();
      touched += parameter.blockBytes(part.block());
      decoded += part.absent() ? 0 : 4 * part.elements(parameter.elementsIn(part.block()));
      parts.add(part);
      parameters.add(parameter);
    }
    if (!push.getWithoutPayload() && offset != payloadBytes) {
      throw lengthOf("the blocks of the push take %d bytes".formatted(offset), payloadBytes);
    }
    if (touched > Limits.TOUCHED_BYTES && parts.size() > 1) {
      throw limit("bytes of the blocks that a push touches", touched, Limits.TOUCHED_BYTES);
    }
    if (decoded > WireLimits.PUSH_DECODED_BYTES) {
      throw limit("bytes of a push as f32", decoded, WireLimits.PUSH_DECODED_BYTES);
    }
    return decoded;
  }

  /**
   * Refuses slots without weights as the releases do that can't apply them, while those may run.
   */
  private void requireKnownToAll(String name, ParameterRecord parameter, Part part) {
    if (parameter.rounds() == null
        && parameter.restoresSlots(part.block(), part.payloadBytes())
        && server.node().catalog().state().formatLevel() < FormatLevel.SLOTS) {
      throw lengthOf(
          "until the cluster's upgrade is finished, block %d of %s is restored whole, in %d bytes"
              .formatted(part.block(), name, parameter.blockBytes(part.block())),
          part.payloadBytes());
    }
  }

  /** The factors of each part; null if there are none, or the step of all ranks brings them. */
  private static BlockPush.@Nullable Factors partFactors(
      CachedModel cached, Operation operation, List<Part> parts, @Nullable ScaleFactors ofStep) {
    if (together(cached, operation)) {
      return null;
    }
    BlockPush.Factors factors =
        ofStep == null ? null : ofStep.of(cached.model().getSpec().getParameters(0).getId(), parts);
    for (int i = 0; i < parts.size(); i++) {
      long id = parts.get(i).parameter();
      BlockPushValidator.checkFactors(cached.name(id), cached.record(id), operation, factors, i);
    }
    return factors;
  }

  /** The step that a push is a part of: only gradients are. */
  private static ClientPush.@Nullable Step step(
      PushHeader push, BlockPush command, @Nullable ScaleFactors factors, ModelHyper hyper) {
    if (push.getStep() == 0 || command.operation() != Operation.GRADIENT) {
      return null;
    }
    Crc32c crc = new Crc32c();
    Crc32c ofPayloads = new Crc32c();
    ByteBuffer ofBlock = ByteBuffer.allocate(Long.BYTES + 2 * Integer.BYTES);
    long offset = 0;
    for (BlockHeader block : push.getBlocksList()) {
      int bytes = block.getPayloadBytes();
      int own =
          block.getHasCrc()
              ? block.getCrc32C()
              : Crc32c.of(command.payload().asSlice(offset, bytes));
      ofBlock.clear().putLong(block.getParameterId()).putInt(block.getBlock()).putInt(own);
      crc.update(MemorySegment.ofBuffer(ofBlock.flip()));
      ofPayloads.update(MemorySegment.ofBuffer(ofBlock.position(Long.BYTES + Integer.BYTES)));
      offset += bytes;
    }
    return step(push, null, crc, ofPayloads, factors, hyper);
  }

  private static Part absent(String name, Operation operation, BlockHeader block) {
    if (operation != Operation.GRADIENT || block.getPayloadBytes() != 0) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "block %d of %s is absent, which only a GRADIENT without payload can be: operation value=%s, payload_bytes value=%d"
                  .formatted(
                      block.getBlock(),
                      name,
                      operation,
                      Integer.toUnsignedLong(block.getPayloadBytes())))
          .with("parameter", name);
    }
    return Part.absent(block.getParameterId(), block.getBlock());
  }

  private static Part part(String name, BlockHeader block, long left) {
    Codec codec = codec("a block of " + name, block.getCodecValue());
    if (block.getPayloadBytes() < 0 || block.getPayloadBytes() > left) {
      throw lengthOf(
          "block %d of %s says %d bytes"
              .formatted(block.getBlock(), name, Integer.toUnsignedLong(block.getPayloadBytes())),
          left);
    }
    int[] runs = new int[block.getRunsCount()];
    for (int i = 0; i < runs.length; i++) {
      runs[i] = block.getRuns(i);
    }
    return new Part(block.getParameterId(), block.getBlock(), codec, block.getPayloadBytes(), runs);
  }

  private static Refusal lengthOf(String what, long bytes) {
    return new Refusal(Reason.PAYLOAD_LENGTH, "%s, but the payload has %d".formatted(what, bytes))
        .with("value", bytes);
  }

  /** Whether a push waits for those of other ranks, and so may bring its factors later. */
  private static boolean together(CachedModel cached, Operation operation) {
    return operation == Operation.GRADIENT
        && cached.model().getSpec().getConsistency() == Consistency.BSP;
  }

  /** Whether a push is added to rounds. */
  private static boolean contributes(CachedModel cached, Operation operation) {
    return operation == Operation.GRADIENT && cached.model().getSpec().hasQuorum();
  }

  private static BlockPush.Contribution contribution(CachedModel cached, PushHeader push) {
    double steps = push.getWorkSteps() == 0 ? 1 : unsigned(push.getWorkSteps());
    double samples = push.getWorkSamples() == 0 ? steps : unsigned(push.getWorkSamples());
    double weight =
        switch (cached.model().getSpec().getQuorum().getWeighting()) {
          case THROUGHPUT -> samples * samples / steps;
          case SAMPLES -> samples;
          case EQUAL, UNRECOGNIZED -> 1;
        };
    return new BlockPush.Contribution(push.getRank(), weight);
  }

  private static double unsigned(long value) {
    return value < 0 ? value + 0x1p64 : (double) value;
  }

  /** The factors that a push brings for its step; null if it brings none. */
  static @Nullable ScaleFactors stepFactors(CachedModel cached, PushHeader header) {
    boolean together = cached.model().getSpec().getConsistency() == Consistency.BSP;
    if (header.getWithoutPayload()
        && (!header.hasFactors()
            || !together
            || !header.getBlocksList().stream().allMatch(BlockHeader::getHasCrc))) {
      throw new Refusal(
          Reason.REQUEST_INVALID,
          "without_payload is for pushes of BSP that bring factors; their blocks have a crc32c");
    }
    if (!header.hasFactors()) {
      return null;
    }
    if (!cached.needs().any()
        || header.getOperation() != io.tensorhold.proto.v1.Operation.GRADIENT
        || (together && header.getStep() == 0)) {
      throw new Refusal(
          Reason.REQUEST_INVALID,
          "factors are for gradients of a model with clip_norm or lamb: model \"%s\", operation %s"
              .formatted(cached.model().getSpec().getName(), header.getOperation()));
    }
    float scale = header.getFactors().getGradientScale();
    int ratios = header.getFactors().getTrustCount();
    int expected =
        together && cached.needs().trust() ? cached.model().getSpec().getParametersCount() : 0;
    if (ratios != 0 && ratios != expected) {
      throw invalid("trust ratios", ratios, "0 or " + expected, expected);
    }
    if (!(scale > 0 && scale <= 1)) {
      throw invalid("gradient_scale", scale, "above 0, to 1", 1);
    }
    float[] trust = new float[ratios];
    for (int i = 0; i < ratios; i++) {
      trust[i] = header.getFactors().getTrust(i);
      if (!(trust[i] >= 0 && trust[i] < Float.POSITIVE_INFINITY)) {
        throw invalid("trust ratio " + i, trust[i], "finite, not negative", 0);
      }
    }
    return new ScaleFactors(scale, trust);
  }

  /** The step of a block at whose values a gradient was computed, if its effect depends on it. */
  private static long computedAt(CachedModel cached, Operation operation, BlockHeader block) {
    ModelSpec spec = cached.model().getSpec();
    boolean anchored = spec.hasQuorum() && block.hasStep();
    if (operation != Operation.GRADIENT
        || !(anchored || spec.getStalenessAwareRate() || spec.hasDelayCompensation())) {
      return Part.NOT_SAID;
    }
    if (!block.hasStep() || block.getStep() < 0) {
      throw new Refusal(
          Reason.REQUEST_INVALID,
          "block %d of %s compensates for stale gradients: a gradient names the step of the values it was computed at, as their pull did; value=%s"
              .formatted(
                  block.getBlock(),
                  cached.name(block.getParameterId()),
                  block.hasStep() ? Long.toUnsignedString(block.getStep()) : "none"));
    }
    return block.getStep();
  }

  private static Refusal invalid(String what, Object value, String allowed, Object limit) {
    return new Refusal(
            Reason.OPTIMIZER_INVALID,
            "factors of a step: %s value=%s allowed=%s".formatted(what, value, allowed))
        .with("value", value)
        .with("limit", limit);
  }
}
