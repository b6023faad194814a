package io.tensorhold.server.training.bsp;

import io.tensorhold.server.catalog.ModelHyper;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.training.sink.ClientPush;
import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.Map;

/**
 * The estimated Java heap of the pushes in a {@link GradientBuffer}, whose lock guards it. It
 * includes what their streams and steps keep for them.
 */
final class GradientHeap {
  /** Of a push that is held, with a step of its own, and of one that was dropped. */
  private static final long PUSH_BYTES = 2048;

  private static final long DROPPED_PUSH_BYTES = 1280;

  /** Of a rank's gradient of a block, of a slice of rows, and of each tensor in a push. */
  private static final long BLOCK_BYTES = 160;

  private static final long SLICE_BYTES = 40;
  private static final long TENSOR_BYTES = 48;

  /** Of a block or a slice in its step, for all ranks; and in a push that was dropped. */
  private static final long ITEM_BYTES = 192;

  private static final long DROPPED_ITEM_BYTES = 24;

  /** Of a map of hyper-parameters, and of each entry. */
  private static final long ENTRY_BYTES = 56;

  /** Hyper-parameters count once, since the pushes of a step usually share them. */
  private final IdentityHashMap<ModelHyper, Integer> users = new IdentityHashMap<>();

  /** So do the items of pushes that ranks have cut alike. */
  private final Map<Items, Integer> senders = new HashMap<>();

  private long taken;

  /** The {@link BspStep.Item items} that a push has gradients of. */
  record Items(long step, int shard, BlockSet keys) {}

  /** The heap of a push: its own, and the hyper-parameters and items that it refers to. */
  record Share(long ownBytes, ModelHyper hyper, Items items) {
    static Share of(ClientPush push, SendPosition place) {
      long content =
          switch (push.push()) {
            case BlockPush blocks -> bytes(blocks) + TENSOR_BYTES * push.parameters().size();
            case RowPush rows ->
                SLICE_BYTES * push.pieces().ranges().size()
                    + (long) Long.BYTES * rows.keys().length;
          };
      // Counted ahead: a retry adds the trust ratios to the push that is held.
      long trust = push.needs().trust() ? (long) Float.BYTES * push.spec().getParametersCount() : 0;
      long partBits = push.ofStep().message().part() / Byte.SIZE;
      return new Share(
          PUSH_BYTES + content + trust + partBits,
          push.ofStep().hyper(),
          new Items(place.step(), place.shard(), place.content()));
    }

    private static long bytes(BlockPush push) {
      long bytes = 0;
      IdentityHashMap<Map<String, Double>, Boolean> seen = new IdentityHashMap<>();
      for (Part part : push.parts()) {
        bytes += BLOCK_BYTES + (long) Integer.BYTES * part.runs().length;
        if (!part.hyper().isEmpty() && seen.put(part.hyper(), true) == null) {
          bytes += ENTRY_BYTES * (1 + part.hyper().size());
        }
      }
      return bytes;
    }
  }

  /** What remains of a push that was dropped. */
  static long droppedBytes(SendPosition place) {
    return DROPPED_PUSH_BYTES + DROPPED_ITEM_BYTES * place.content().size();
  }

  /** Bytes of the pushes that are held. */
  long taken() {
    return taken;
  }

  /** Bytes that another push would add now. */
  long needed(Share share) {
    return share.ownBytes
        + (users.containsKey(share.hyper) ? 0 : share.hyper.stepHeapBytes())
        + (senders.containsKey(share.items) ? 0 : ITEM_BYTES * share.items.keys.size());
  }

  void add(Share share) {
    taken += needed(share);
    users.merge(share.hyper, 1, Integer::sum);
    senders.merge(share.items, 1, Integer::sum);
  }

  void remove(Share share) {
    if (users.merge(share.hyper, -1, Integer::sum) == 0) {
      users.remove(share.hyper);
    }
    if (senders.merge(share.items, -1, Integer::sum) == 0) {
      senders.remove(share.items);
    }
    taken -= needed(share);
  }
}
