package io.tensorhold.server.training;

import io.tensorhold.server.catalog.ModelHyper;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.RowPush;
import java.util.IdentityHashMap;
import java.util.Map;

/**
 * The estimated Java heap of the pushes in a {@link GradientBuffer}, whose lock guards it. It
 * includes what their streams and steps keep for them.
 */
final class GradientHeap {
  /** Of a push that is held, with a step of its own, and of one that was dropped. */
  private static final long PUSH_BYTES = 2048;

  private static final long DROPPED_PUSH_BYTES = 1024;

  /** Of a block or a slice of rows, likewise. */
  private static final long ITEM_BYTES = 352;

  private static final long DROPPED_ITEM_BYTES = 24;

  /** Of a map of hyper-parameters, and of each entry. */
  private static final long ENTRY_BYTES = 56;

  /** Hyper-parameters count once, since the pushes of a step usually share them. */
  private final IdentityHashMap<ModelHyper, Integer> users = new IdentityHashMap<>();

  private long taken;

  /** The heap of a push: its own, and the hyper-parameters that it refers to. */
  record Share(long ownBytes, ModelHyper hyper) {
    static Share of(ClientPush push) {
      long content =
          switch (push.push()) {
            case BlockPush blocks -> bytes(blocks);
            case RowPush rows ->
                ITEM_BYTES * push.pieces().ranges().size() + (long) Long.BYTES * rows.keys().length;
          };
      // Counted ahead: a retry adds the trust ratios to the push that is held.
      long trust = push.needs().trust() ? (long) Float.BYTES * push.spec().getParametersCount() : 0;
      long partBits = push.ofStep().message().part() / Byte.SIZE;
      return new Share(PUSH_BYTES + content + trust + partBits, push.ofStep().hyper());
    }

    private static long bytes(BlockPush push) {
      long bytes = 0;
      IdentityHashMap<Map<String, Double>, Boolean> seen = new IdentityHashMap<>();
      for (Part part : push.parts()) {
        bytes += ITEM_BYTES + (long) Integer.BYTES * part.runs().length;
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
    return share.ownBytes + (users.containsKey(share.hyper) ? 0 : share.hyper.stepHeapBytes());
  }

  void add(Share share) {
    taken += needed(share);
    users.merge(share.hyper, 1, Integer::sum);
  }

  void remove(Share share) {
    if (users.merge(share.hyper, -1, Integer::sum) == 0) {
      users.remove(share.hyper);
    }
    taken -= needed(share);
  }
}
