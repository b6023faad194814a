package io.tensorhold.simulation.world;

import com.google.protobuf.ByteString;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.Codec;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.PushRowsHeader;
import io.tensorhold.proto.v1.StepFactors;
import io.tensorhold.simulation.reference.Contribution;
import io.tensorhold.simulation.reference.Rules.Consistency;
import io.tensorhold.wire.RowShards;
import io.tensorhold.wire.ShardHash;
import io.tensorhold.wire.StepGrid;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.SplittableRandom;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.stream.IntStream;

/** How a worker without the SDK cuts its steps into messages; see {@link JobPlan.Workers}. */
final class StepCut {
  /** Most blocks of a message whose size is drawn. */
  static final int MOST_BLOCKS = 4;

  /** Most that the Java and the Python client put into one. */
  private static final int MESSAGE_BYTES = 1 << 20;

  private final JobPlan plan;
  private final Model model;
  private final int shards;
  private final Codec codec;
  private final TreeSet<Integer> used = new TreeSet<>();

  /** Blocks that travel together, in the order in which messages are sent. */
  private final List<Part> parts = new ArrayList<>();

  /** Number of pieces that the rows of a shard are cut into. */
  private final int pieces;

  /** How many of them travel together. */
  private final int together;

  private record Block(int tensor, int number) {}

  private record Part(int shard, List<Block> blocks) {}

  /**
   * Draws how a worker cuts its steps.
   *
   * @param inOrder whether it sends messages in the order that all ranks have in common; others can
   *     wait for each other for ever, unless each has sent its whole step before it waits
   */
  StepCut(JobPlan plan, Model model, int shards, boolean inOrder, SplittableRandom random) {
    this.plan = plan;
    this.model = model;
    this.shards = shards;
    this.codec = plan.codec(random);
    int[] tensors = IntStream.range(0, plan.shape().blocks().length).toArray();
    int ranges = Math.max(1, Math.ceilDiv(plan.ranks(), 2));
    switch (plan.workers()) {
      case ANY -> {
        cutAnyhow(tensors, inOrder, random);
        int slices = plan.bsp() && random.nextBoolean() ? StepGrid.of(plan.ranks()).slices() : 1;
        this.pieces = plan.bsp() ? ranges * slices : 1 + random.nextInt(MOST_BLOCKS);
        this.together = random.nextInt(slices / 4, pieces) + 1;
      }
      case PYTHON -> {
        cutBuckets(tensors, new SplittableRandom(plan.buckets()));
        this.pieces = plan.rules().consistency() == Consistency.ASP ? 1 : ranges;
        this.together = pieces;
      }
      default -> {
        cut(blocks(tensors), MESSAGE_BYTES / (Float.BYTES * plan.shape().elements()));
        this.pieces = plan.bsp() ? ranges : 1;
        this.together = plan.workers() == JobPlan.Workers.RELEASED ? 1 : pieces;
      }
    }
    if (plan.shape().rows() > 0) {
      IntStream.range(0, shards).forEach(used::add);
    } else {
      for (int shard : used) {
        if (parts.stream().noneMatch(part -> part.shard == shard)) {
          parts.add(new Part(shard, List.of()));
        }
      }
    }
  }

  private int place(Block block) {
    return plan.shape().first(block.tensor) + block.number;
  }

  private List<Block> blocks(int... tensors) {
    return Arrays.stream(tensors)
        .boxed()
        .flatMap(
            tensor ->
                IntStream.range(0, plan.shape().blocks()[tensor])
                    .mapToObj(number -> new Block(tensor, number)))
        .toList();
  }

  /** In messages of any size, and if it may, of any blocks in any order. */
  private void cutAnyhow(int[] tensors, boolean inOrder, SplittableRandom random) {
    List<Block> all = new ArrayList<>(blocks(tensors));
    if (!inOrder) {
      shuffle(all, random);
    }
    cut(all, 1 + random.nextInt(MOST_BLOCKS));
    if (!inOrder) {
      shuffle(parts, random);
    }
  }

  private void cutBuckets(int[] tensors, SplittableRandom random) {
    List<Integer> ready = new ArrayList<>(Arrays.stream(tensors).boxed().toList());
    shuffle(ready, random);
    int most = 1 + random.nextInt(MOST_BLOCKS);
    int from = 0;
    for (int to = 1; to <= ready.size(); to++) {
      if (to == ready.size() || random.nextBoolean()) {
        cut(blocks(ready.subList(from, to).stream().mapToInt(tensor -> tensor).toArray()), most);
        from = to;
      }
    }
  }

  private static <T> void shuffle(List<T> all, SplittableRandom random) {
    for (int i = all.size() - 1; i > 0; i--) {
      Collections.swap(all, i, random.nextInt(i + 1));
    }
  }

  /** Cuts a bucket into messages, of one shard after another. */
  private void cut(List<Block> bucket, int most) {
    TreeMap<Integer, List<Block>> byShard = new TreeMap<>();
    for (Block block : bucket) {
      ParameterSpec spec = model.getSpec().getParameters(block.tensor);
      long placed = spec.getPlacedAs() == 0 ? spec.getId() : spec.getPlacedAs();
      int shard = ShardHash.shard(placed, block.number, shards);
      byShard.computeIfAbsent(shard, one -> new ArrayList<>()).add(block);
    }
    used.addAll(byShard.keySet());
    byShard.forEach(
        (shard, blocks) -> {
          for (int from = 0; from < blocks.size(); from += most) {
            int to = Math.min(blocks.size(), from + most);
            parts.add(new Part(shard, List.copyOf(blocks.subList(from, to))));
          }
        });
  }

  /** The shards that get a message of each step. */
  Set<Integer> shards() {
    return used;
  }

  /** The messages of a step. */
  List<StepMessage> messages(Contribution own) {
    List<StepMessage> messages = new ArrayList<>();
    TreeSet<Integer> without = new TreeSet<>(used);
    for (Part part : parts) {
      if (plan.bsp() || part.blocks.stream().anyMatch(block -> own.places().get(place(block)))) {
        messages.add(ofBlocks(part, own));
        without.remove(part.shard);
      }
    }
    if (plan.shape().rows() == 0) {
      without.forEach(shard -> messages.add(ofBlocks(new Part(shard, List.of()), own)));
    }
    if (plan.shape().rows() > 0) {
      addRows(own, messages);
    }
    return messages;
  }

  /** Those of a model that clips the gradient of each worker: the limit never binds. */
  private StepFactors factors() {
    return StepFactors.newBuilder().setGradientScale(1).build();
  }

  private StepMessage ofBlocks(Part part, Contribution own) {
    PushHeader.Builder header =
        PushHeader.newBuilder()
            .setModelId(model.getId())
            .setShard(part.shard)
            .setOperation(Operation.GRADIENT)
            .setStep(own.step())
            .setRank(own.rank())
            .setCatalogIndex(model.getCatalogIndex());
    if (plan.clipped()) {
      header.setFactors(factors());
    }
    List<ByteString> payload = new ArrayList<>();
    int elements = plan.shape().elements();
    for (Block block : part.blocks) {
      int place = place(block);
      boolean absent = !own.places().get(place);
      if (absent && !plan.bsp()) {
        continue;
      }
      BlockHeader.Builder described =
          header
              .addBlocksBuilder()
              .setParameterId(model.getSpec().getParameters(block.tensor).getId())
              .setBlock(block.number)
              .setCodec(codec)
              .setAbsent(absent);
      if (!absent) {
        float[] values = new float[elements];
        own.fill(place, plan.ranks(), values, 0);
        ByteString bytes = encoded(values, codec);
        described.setPayloadBytes(bytes.size());
        payload.add(bytes);
      }
    }
    return new StepMessage(part.shard, header, ByteString.copyFrom(payload));
  }

  /** Small whole numbers, which all of these codecs have exactly. */
  private static ByteString encoded(float[] values, Codec codec) {
    int width = codec == Codec.CODEC_F32 ? Float.BYTES : Short.BYTES;
    ByteBuffer bytes = ByteBuffer.allocate(width * values.length).order(ByteOrder.LITTLE_ENDIAN);
    for (float value : values) {
      switch (codec) {
        case CODEC_F32 -> bytes.putFloat(value);
        case CODEC_F16 -> bytes.putShort(Float.floatToFloat16(value));
        default -> bytes.putShort((short) (Float.floatToRawIntBits(value) >>> 16));
      }
    }
    return ByteString.copyFrom(bytes.flip());
  }

  /** Rows follow the blocks, and each shard gets a message of each piece, though it be empty. */
  private void addRows(Contribution own, List<StepMessage> messages) {
    ParameterSpec table = model.getSpec().getParameters(plan.shape().blocks().length);
    long placed = table.getPlacedAs() == 0 ? table.getId() : table.getPlacedAs();
    RowShards places = RowShards.of(placed, table.getTable().getShards(), shards);
    long[] keys = plan.shape().keys(own.places());
    for (int shard = 0; shard < shards; shard++) {
      for (int first = 0; first < pieces; first += together) {
        int count = Math.min(together, pieces - first);
        int from = shard * pieces + first;
        long[] some =
            Arrays.stream(keys)
                .filter(key -> places.piece(key, pieces) >= from)
                .filter(key -> places.piece(key, pieces) < from + count)
                .toArray();
        PushRowsHeader.Builder header =
            PushRowsHeader.newBuilder()
                .setModelId(model.getId())
                .setTableId(table.getId())
                .setShard(shard)
                .setOperation(Operation.GRADIENT)
                .setCodec(Codec.CODEC_F32)
                .setStep(own.step())
                .setRank(own.rank())
                .setCatalogIndex(model.getCatalogIndex());
        if (plan.workers() != JobPlan.Workers.RELEASED) {
          header.getPiecesBuilder().setFirst(first).setCount(count).setOf(pieces);
        }
        if (plan.clipped()) {
          header.setFactors(factors());
        }
        Arrays.stream(some).forEach(header::addKeys);
        ByteString values =
            encoded(plan.shape().rowGradients(own, some, plan.ranks()), Codec.CODEC_F32);
        int whole = StepGrid.of(plan.ranks()).pieces();
        int ending = (first + count) * whole / pieces - first * whole / pieces;
        messages.add(new StepMessage(shard, header, values, ending));
      }
    }
  }
}
