package io.tensorhold.server.raft.ratis;

import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.raft.log.SegmentMark;
import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.classfile.ClassTransform;
import java.lang.classfile.CodeBuilder;
import java.lang.classfile.CodeElement;
import java.lang.classfile.instruction.InvokeInstruction;
import java.lang.constant.ClassDesc;
import java.nio.channels.FileChannel;
import java.nio.file.CopyOption;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.regex.Matcher;
import org.apache.ratis.server.raftlog.segmented.SegmentedRaftLog;
import org.apache.ratis.util.FileUtils;

/**
 * A correction of how Ratis truncates the files of a log, whose end a new leader replaces.
 *
 * <p>Ratis 3.3.1 ignores a failure, and goes on to acknowledge entries that it does not write, or
 * begins a segment that does not follow the last one. It also shortens a closed segment under its
 * name, which a kill then leaves wrong. Both look like the gap of a purge to the next start. Here
 * each step leaves a whole log on disk, and a failure is unchecked, for which Ratis closes the
 * group.
 *
 * <p>The class is changed before Ratis loads it, as in {@link AtomicFiles}; it then calls the other
 * public methods.
 */
public final class LogTruncation {
  private static final String CLASS_FILE = "SegmentedRaftLogWorker$TruncateLog.class";
  private static final ClassDesc SELF = ClassDesc.of(LogTruncation.class.getName());
  private static final ClassDesc FILES = ClassDesc.of(FileUtils.class.getName());

  private LogTruncation() {}

  /** Corrects the class, once in a process. To be called before Ratis opens a log. */
  public static void correct() {
    ClassCorrection.apply(
        SegmentedRaftLog.class,
        CLASS_FILE,
        ClassTransform.transformingMethodBodies(
            method -> method.methodName().equalsString("execute"), LogTruncation::redirect),
        "a failing disk or a kill can damage a log as it is truncated");
  }

  private static void redirect(CodeBuilder code, CodeElement element) {
    if (element instanceof InvokeInstruction call && call.owner().asSymbol().equals(FILES)) {
      code.invokestatic(SELF, call.name().stringValue(), call.typeSymbol());
    } else {
      code.with(element);
    }
  }

  /** Deletes the last segment durably. */
  public static Path deleteFile(File segment) {
    try {
      SegmentMark.of(segment.toPath()).clear();
      Files.delete(segment.toPath());
      FileUtil.force(segment.getParentFile().toPath());
      return segment.toPath();
    } catch (IOException e) {
      throw failure(segment, e);
    }
  }

  /** Makes the last segment an open one, and shortens it durably. */
  public static void truncateFile(File segment, long bytes) {
    Path open = openName(segment);
    try {
      SegmentMark.of(open).clear();
      FileUtil.move(segment.toPath(), open);
      try (FileChannel channel = FileChannel.open(open, StandardOpenOption.WRITE)) {
        channel.truncate(bytes);
        channel.force(true);
      }
    } catch (IOException e) {
      throw failure(segment, e);
    }
  }

  /**
   * Closes the segment that was shortened, durably.
   *
   * @param segment as it was named before
   */
  public static void move(File segment, File closed, CopyOption... none) {
    try {
      FileUtil.move(openName(segment), closed.toPath());
    } catch (IOException e) {
      throw failure(segment, e);
    }
  }

  private static Path openName(File segment) {
    Matcher name = GroupLog.SEGMENT.matcher(segment.getName());
    if (!name.matches()) {
      throw new IllegalArgumentException(segment + " is no segment of a log");
    }
    GroupLog group = new GroupLog(segment.getParentFile().getParentFile().toPath());
    return group.openSegment(Long.parseLong(name.group(1)));
  }

  private static UncheckedIOException failure(File segment, IOException e) {
    return new UncheckedIOException("the log can't be truncated in " + segment, e);
  }
}
