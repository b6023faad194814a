package io.tensorhold.server.raft.log;

import io.tensorhold.server.base.OffHeap;
import java.nio.ByteBuffer;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.thirdparty.io.netty.util.internal.PlatformDependent;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Replaces the write buffer of a log by one that takes memory only for what entries use of it.
 *
 * <p>Ratis allocates a buffer for the largest entry in each group, 8 MiB of the JVM's direct
 * memory. Java clears it, so that all of it is resident, and 32 groups would leave requests none.
 * Most entries are small: the payloads of others are not in them.
 */
public final class WriteBuffer {
  private static final Logger logger = LoggerFactory.getLogger(WriteBuffer.class);

  private WriteBuffer() {}

  /**
   * Opens the log of a group that starts, and replaces its buffer; a state machine's last step of
   * {@code initialize}, after which Ratis would open the log. No message reaches the group before
   * it has started, so nothing is written yet. One log at a time, so that the buffers that are
   * replaced never add up.
   */
  public static void replace(RaftServer.Division member) {
    synchronized (WriteBuffer.class) {
      try {
        RatisField own = of(member);
        ByteBuffer allocated = (ByteBuffer) own.value();
        ByteBuffer lazy = OffHeap.lazyBuffer(allocated.capacity());
        own.set(lazy);
        Object segment = RatisField.named(own.of(), "out").value();
        if (segment != null) {
          RatisField.named(RatisField.named(segment, "out").value(), "writeBuffer").set(lazy);
        }
        PlatformDependent.freeDirectBuffer(allocated);
      } catch (ReflectiveOperationException e) {
        logger.warn("the write buffer of a log takes 8 MiB: {}", e.toString());
      } catch (RuntimeException unopened) {
        abandon(member);
        throw unopened;
      }
    }
  }

  /** Ends the thread that Ratis leaves of a log that it could not open: it keeps the buffer. */
  private static void abandon(RaftServer.Division member) {
    String name = member.getMemberId() + "-cacheEviction";
    Thread.getAllStackTraces().keySet().stream()
        .filter(thread -> thread.getName().startsWith(name))
        .forEach(Thread::interrupt);
  }

  /**
   * Drops what a failed write has left in the buffer, on the thread that writes the log. Ratis
   * would write it again as it closes the log. Where the disk had taken a part of a record, that
   * part would be there twice, and could not be told from damage of a record that was acknowledged.
   */
  public static void discard(RaftServer.Division member) {
    try {
      ((ByteBuffer) of(member).value()).clear();
    } catch (ReflectiveOperationException e) {
      logger.warn("a log may end in a part of a record that is there twice: {}", e.toString());
    }
  }

  private static RatisField of(RaftServer.Division member) throws ReflectiveOperationException {
    return RatisField.ofLogWorker(member, "writeBuffer");
  }
}
