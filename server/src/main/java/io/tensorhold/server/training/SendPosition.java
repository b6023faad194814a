package io.tensorhold.server.training;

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
    return new SendPosition(model, 0, 0, 0, 0, 0, 0, 0, BlockSet.EMPTY);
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

  /** Whether the two may wait for each other. */
  boolean meets(SendPosition other) {
    return rank != other.rank
        && step == other.step
        && shard == other.shard
        && content.intersects(other.content);
  }
}
