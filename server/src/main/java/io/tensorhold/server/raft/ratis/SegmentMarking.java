package io.tensorhold.server.raft.ratis;

import io.tensorhold.server.raft.log.SegmentChannel;
import java.io.IOException;
import java.io.InputStream;
import java.lang.classfile.ClassFile;
import java.lang.classfile.ClassTransform;
import java.lang.classfile.CodeBuilder;
import java.lang.classfile.CodeElement;
import java.lang.classfile.instruction.InvokeInstruction;
import java.lang.constant.ClassDesc;
import java.lang.invoke.MethodHandles;
import java.util.Objects;
import org.apache.ratis.server.raftlog.segmented.SegmentedRaftLog;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A correction that records how far Ratis has fsynced its open segment.
 *
 * <p>Ratis 3.3.0 keeps no such record, so a page that the disk has zeroed looks like one that a
 * loss of power kept from it. Here segments are written through a {@link SegmentChannel}.
 *
 * <p>The class is changed before Ratis loads it, as in {@link AtomicFiles}.
 */
public final class SegmentMarking {
  private static final Logger log = LoggerFactory.getLogger(SegmentMarking.class);
  private static final String CLASS_FILE = "BufferedWriteChannel.class";
  private static final ClassDesc CHANNEL = ClassDesc.of(SegmentChannel.class.getName());

  private static boolean corrected;

  private SegmentMarking() {}

  /** Corrects the class, once in a process. To be called before Ratis opens a log. */
  public static synchronized void correct() {
    if (corrected) {
      return;
    }
    corrected = true;
    ClassFile format = ClassFile.of();
    try (InputStream original = SegmentedRaftLog.class.getResourceAsStream(CLASS_FILE)) {
      byte[] changed =
          format.transformClass(
              format.parse(Objects.requireNonNull(original).readAllBytes()),
              ClassTransform.transformingMethodBodies(
                  method -> method.methodName().equalsString("open"), SegmentMarking::redirect));
      var _ =
          MethodHandles.privateLookupIn(SegmentedRaftLog.class, MethodHandles.lookup())
              .defineClass(changed);
    } catch (IOException | IllegalAccessException | LinkageError e) {
      log.warn("damage of a log can be taken for a torn write: {}", e.toString());
    }
  }

  private static void redirect(CodeBuilder code, CodeElement element) {
    if (element instanceof InvokeInstruction call && call.name().equalsString("newFileChannel")) {
      code.invokestatic(CHANNEL, "open", call.typeSymbol());
    } else {
      code.with(element);
    }
  }
}
