package io.tensorhold.wire;

/**
 * Limits that clients and servers share. Servers refuse what exceeds the protocol's limits; clients
 * fill messages up to smaller sizes, the {@code BATCH} constants, which keep streams busy without
 * holding much memory. The server's {@code LimitsTest} asserts how they relate.
 */
public final class WireLimits {
  /** Bytes of a name in UTF-8. */
  public static final int NAME_BYTES = 512;

  /** Bytes of a message. */
  public static final int MESSAGE_BYTES = 8 << 20;

  /** Bytes of a response's headers that space is kept for beside its payload. */
  public static final int RESPONSE_MARGIN_BYTES = 64 << 10;

  /** Bytes that may wait in a stream before it stops being ready for more. */
  public static final int READY_BYTES = 2 << 20;

  /** Payload bytes of a push. */
  public static final int PUSH_BYTES = 4 << 20;

  /** Blocks of a push. */
  public static final int PUSH_BLOCKS = 4096;

  /** Unanswered pushes that a server reads of a stream; all of one BSP step if that has more. */
  public static final int STREAM_PUSHES = 1024;

  /** Runs of elements of one block in a push. */
  public static final int PUSH_RUNS = 1 << 16;

  /** Bytes of a push as f32, which a bulk synchronous step holds for each rank. */
  public static final int PUSH_DECODED_BYTES = 32 << 20;

  /** Rows of a message. */
  public static final int MESSAGE_ROWS = 1 << 16;

  /** Bytes of the rows in a response. */
  public static final int PULL_ROWS_BYTES = 4 << 20;

  /** Blocks of a response. */
  public static final int PULL_BLOCKS = 1024;

  /** Payload bytes of a response to PullEach past which no further block joins it. */
  public static final int PULL_EACH_BYTES = 5 << 20;

  /** Stored bytes of the blocks that are read for a response, however little of them is sent. */
  public static final int PULL_READ_BYTES = 16 << 20;

  /** Payload bytes that messages with several blocks or rows are filled to. */
  public static final int BATCH_BYTES = 1 << 20;

  /** Blocks that clients put in a push. */
  public static final int PUSH_BATCH_BLOCKS = 1024;

  /**
   * Bytes as f32 that clients put in a push, whatever codec makes it small: the mean of a bulk
   * synchronous step is a log entry of f32.
   */
  public static final int PUSH_BATCH_DECODED_BYTES = 4 << 20;

  /** Rows that clients put in a message. */
  public static final int BATCH_ROWS = 1 << 14;

  /** Bytes of keys and f32 rows of all ranks in one part of a step, which become one log entry. */
  public static final int STEP_PART_ROWS_BYTES = 6 << 20;

  private WireLimits() {}
}
