package io.tensorhold.server.raft.ratis;

import io.tensorhold.server.raft.log.SegmentChannel;
import java.lang.classfile.ClassTransform;
import java.lang.classfile.CodeBuilder;
import java.lang.classfile.CodeElement;
import java.lang.classfile.instruction.InvokeInstruction;
import java.lang.constant.ClassDesc;
import org.apache.ratis.server.raftlog.segmented.SegmentedRaftLog;

/**
 * A correction that records how far Ratis has fsynced its open segment.
 *
 * <p>Ratis 3.3.1 keeps no such record, so a page that the disk has zeroed looks like one that a
 * loss of power kept from it. Here segments are written through a {@link SegmentChannel}.
 *
 * <p>The class is changed before Ratis loads it, as in {@link AtomicFiles}.
 */
public final class SegmentMarking {
  private static final String CLASS_FILE = "BufferedWriteChannel.class";
  private static final ClassDesc CHANNEL = ClassDesc.of(SegmentChannel.class.getName());

  private SegmentMarking() {}

  /** Corrects the class, once in a process. To be called before Ratis opens a log. */
  public static void correct() {
    ClassCorrection.apply(
        SegmentedRaftLog.class,
        CLASS_FILE,
        ClassTransform.transformingMethodBodies(
            method -> method.methodName().equalsString("open"), SegmentMarking::redirect),
        "damage of a log can be taken for a torn write");
  }

  private static void redirect(CodeBuilder code, CodeElement element) {
    if (element instanceof InvokeInstruction call && call.name().equalsString("newFileChannel")) {
      code.invokestatic(CHANNEL, "open", call.typeSymbol());
    } else {
      code.with(element);
    }
  }
}
