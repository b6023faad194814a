package io.tensorhold.server.raft.ratis;

import io.tensorhold.server.base.DataFiles.GroupLog;
import java.io.File;
import java.lang.classfile.ClassTransform;
import java.lang.classfile.CodeBuilder;
import java.lang.classfile.CodeElement;
import java.lang.classfile.CodeTransform;
import java.lang.constant.ClassDesc;
import java.lang.constant.ConstantDescs;
import java.lang.constant.MethodTypeDesc;
import java.util.regex.Matcher;
import org.apache.ratis.server.raftlog.segmented.SegmentedRaftLog;
import org.jspecify.annotations.Nullable;

/**
 * A correction that lets Ratis drop the segments of a replay from the heap.
 *
 * <p>Ratis 3.3.1 evicts only segments that it knows to be closed on disk. After a start it counts
 * none beyond the snapshot as such until it has closed another, so a follower of a quiet shard kept
 * all that it replayed.
 *
 * <p>The class is changed before Ratis loads it, as in {@link AtomicFiles}.
 */
public final class ReplayEviction {
  private static final String CLASS_FILE = "SegmentedRaftLogWorker.class";
  private static final MethodTypeDesc CLOSED_UP_TO =
      MethodTypeDesc.of(ConstantDescs.CD_long, ConstantDescs.CD_long, ClassDesc.of("java.io.File"));

  private ReplayEviction() {}

  /** Replaces the second argument of {@code start(latestIndex, evictIndex, openSegmentFile)}. */
  private static final class Start implements CodeTransform {
    @Override
    public void atStart(CodeBuilder code) {
      code.lload(code.parameterSlot(0))
          .aload(code.parameterSlot(2))
          .invokestatic(ClassDesc.of(ReplayEviction.class.getName()), "closedUpTo", CLOSED_UP_TO)
          .lstore(code.parameterSlot(1));
    }

    @Override
    public void accept(CodeBuilder code, CodeElement element) {
      code.with(element);
    }
  }

  /** Corrects the class, once in a process. It loads those that other corrections change. */
  public static void correct() {
    ClassCorrection.apply(
        SegmentedRaftLog.class,
        CLASS_FILE,
        ClassTransform.transformingMethodBodies(
            method -> method.methodName().equalsString("start"), new Start()),
        "the replay of a long log can fill the heap");
  }

  /** The last index in the closed segments of a log that was just opened. */
  public static long closedUpTo(long last, @Nullable File openSegment) {
    if (openSegment == null) {
      return last;
    }
    Matcher name = GroupLog.SEGMENT.matcher(openSegment.getName());
    return name.matches() ? Long.parseLong(name.group(1)) - 1 : -1;
  }
}
