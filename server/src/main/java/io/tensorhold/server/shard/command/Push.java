package io.tensorhold.server.shard.command;

import io.tensorhold.server.base.RefCountedMemory;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import org.jspecify.annotations.Nullable;

/** Push to blocks or rows of one shard, as it is logged. */
public sealed interface Push permits BlockPush, RowPush {
  /**
   * The pushes of sessions that it consists of: several if gradients of several ranks were
   * averaged.
   */
  List<Tag> tags();

  /** What it does to its blocks or rows. */
  Operation operation();

  /** The encoded values, with which its command in the log ends. */
  MemorySegment payload();

  /** The same push with other tags. */
  Push withTags(List<Tag> others);

  /** Memory that it takes while it waits. */
  long heldBytes();

  /** Buffer that backs the payload; null if the payload belongs to the push alone. */
  @Nullable RefCountedMemory memory();

  /** Retains the buffer, which there must be, beyond a call. */
  void retain();

  /** Releases the buffer. */
  void release();

  /** Operation of a push; ids are in the log: do not change them. */
  enum Operation {
    /** Elements become the payload. */
    ASSIGN(1),
    /** Elements grow by the payload. */
    ADD(2),
    /** The parameter's optimizer makes a step with the payload as the gradient. */
    GRADIENT(3),
    /** Weights, optimizer state and step counts become the payload: whole blocks or rows. */
    RESTORE(4),
    /** Rows only: they return to their initial state; there is no payload. */
    EVICT(5),
    /**
     * Blocks only, and from the leader only: the open round makes an optimizer step, if its number
     * is the part's {@code computedAt}; there is no payload.
     */
    CLOSE_ROUND(6);

    final int id;

    Operation(int id) {
      this.id = id;
    }

    static Operation ofId(int id) {
      for (Operation operation : values()) {
        if (operation.id == id) {
          return operation;
        }
      }
      throw new IllegalArgumentException("operation in the log: value=%d known=1..6".formatted(id));
    }
  }

  /**
   * Identity of a session's push: its number, and the number below which all pushes of the session
   * were acknowledged.
   */
  record Tag(long session, long seq, long ackedBelow) {
    static void write(ByteBuffer out, List<Tag> tags) {
      for (Tag tag : tags) {
        out.putLong(tag.session).putLong(tag.seq).putLong(tag.ackedBelow);
      }
    }

    static List<Tag> read(ByteBuffer in, int count) {
      List<Tag> tags = new ArrayList<>(count);
      for (int i = 0; i < count; i++) {
        tags.add(new Tag(in.getLong(), in.getLong(), in.getLong()));
      }
      return tags;
    }
  }
}
