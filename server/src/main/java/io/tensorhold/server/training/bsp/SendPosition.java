package io.tensorhold.server.training.bsp;

import java.util.NavigableSet;

/**
 * The place of a push in the order in which steps are sent.
 *
 * @param position how much of its step is sent before; clients that don't say it send one shard
 *     after another
 * @param slice orders pushes of rows that begin within one piece
 * @param id tells the pushes of several ranks apart
 * @param content what it has gradients of
 */
record SendPosition(
    long model,
    long step,
    int position,
    int shard,
    int slice,
    int part,
    long id,
    int rank,
    BlockSet content)
    implements Comparable<SendPosition> {
  /** Before all places of a model. */
  static SendPosition first(long model) {
    return first(model, 0);
  }

  /** Before all places of a step. */
  static SendPosition first(long model, long step) {
    return new SendPosition(model, step, Integer.MIN_VALUE, 0, 0, 0, 0, 0, BlockSet.EMPTY);
  }

  @Override
  public int compareTo(SendPosition other) {
    int order = compareMessage(other);
    return order != 0 ? order : Long.compare(id, other.id);
  }

  int compareMessage(SendPosition other) {
    int order = Long.compareUnsigned(model, other.model);
    order = order != 0 ? order : Long.compare(step, other.step);
    order = order != 0 ? order : Integer.compare(position, other.position);
    order = order != 0 ? order : Integer.compare(shard, other.shard);
    order = order != 0 ? order : Integer.compare(slice, other.slice);
    return order != 0 ? order : Integer.compare(part, other.part);
  }

  /** Whether all earlier places of its model among some may wait for it. */
  boolean isFirstOf(NavigableSet<SendPosition> places) {
    for (SendPosition other : places.tailSet(first(model))) {
      if (other.compareMessage(this) >= 0) {
        break;
      } else if (!other.meets(this)) {
        return false;
      }
    }
    return true;
  }

  /** Whether the two may wait for each other. */
  boolean meets(SendPosition other) {
    return rank != other.rank
        && step == other.step
        && shard == other.shard
        && content.intersects(other.content);
  }
}
