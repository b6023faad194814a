package io.tensorhold.simulation.world;

import com.google.protobuf.ByteString;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.PushRowsHeader;
import org.jspecify.annotations.Nullable;

/** A message of a step: blocks or rows of one shard. It is kept until it is answered. */
final class StepMessage {
  final int shard;
  final PushHeader.@Nullable Builder blocks;
  final PushRowsHeader.@Nullable Builder rows;
  final ByteString payload;

  /** Its blocks, or the pieces of a table that end in it. */
  private final int contents;

  long seq;
  boolean answered;
  @Nullable TensorholdException refusal;

  StepMessage(int shard, PushHeader.Builder blocks, ByteString payload) {
    this.contents = blocks.getBlocksCount();
    this.shard = shard;
    this.blocks = blocks;
    this.rows = null;
    this.payload = payload;
  }

  StepMessage(int shard, PushRowsHeader.Builder rows, ByteString payload, int pieces) {
    this.contents = pieces;
    this.shard = shard;
    this.blocks = null;
    this.rows = rows;
    this.payload = payload;
  }

  void number(long session, long number, int part, int parts) {
    seq = number;
    answered = false;
    refusal = null;
    if (blocks != null) {
      blocks.setSession(session).setSeq(number).setPart(part).setParts(parts);
    } else if (rows != null) {
      rows.setSession(session).setSeq(number).setPart(part).setParts(parts);
    }
  }

  /**
   * Says how much of a step is sent before it, which clients of the last release don't.
   *
   * @return the same with it
   */
  int place(int position, long step) {
    if (blocks != null) {
      blocks.setPosition(position).setOpenStep(step);
    } else if (rows != null) {
      rows.setPosition(position).setOpenStep(step);
    }
    return position + contents;
  }

  void expect(long term) {
    if (blocks != null) {
      blocks.setExpectTerm(term);
    } else if (rows != null) {
      rows.setExpectTerm(term);
    }
  }
}
