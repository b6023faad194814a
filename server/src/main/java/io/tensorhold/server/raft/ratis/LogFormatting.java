package io.tensorhold.server.raft.ratis;

import java.io.File;
import java.io.IOException;
import java.lang.classfile.ClassBuilder;
import java.lang.classfile.ClassElement;
import java.lang.classfile.MethodModel;
import java.lang.constant.ClassDesc;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.stream.Stream;
import org.apache.ratis.server.storage.StorageImplUtils;

/**
 * A correction of how Ratis formats the directory of a new group.
 *
 * <p>Ratis 3.3.1 takes a group for new if it fails to list the groups on disk, as without a free
 * file descriptor, and then deletes its entries and votes. Here only an empty directory can be
 * formatted, so that such a start fails, and can be repeated.
 *
 * <p>The class is changed before Ratis loads it, as in {@link AtomicFiles}.
 */
public final class LogFormatting {
  private static final String CLASS_FILE = "RaftStorageDirectoryImpl.class";
  private static final ClassDesc SELF = ClassDesc.of(LogFormatting.class.getName());

  private LogFormatting() {}

  /** Corrects the class, once in a process. To be called before Ratis opens a log. */
  public static void correct() {
    ClassCorrection.apply(
        StorageImplUtils.class,
        CLASS_FILE,
        LogFormatting::redirect,
        "a lack of file descriptors can delete a log as it is opened");
  }

  private static void redirect(ClassBuilder type, ClassElement element) {
    if (element instanceof MethodModel method
        && method.methodName().equalsString("clearDirectory")
        && method.methodTypeSymbol().parameterCount() == 1) {
      type.withMethodBody(
          method.methodName(),
          method.methodType(),
          method.flags().flagsMask(),
          code ->
              code.aload(0).invokestatic(SELF, "createEmpty", method.methodTypeSymbol()).return_());
    } else {
      type.with(element);
    }
  }

  /** Creates a directory, unless it exists and is empty; called by the corrected class. */
  public static void createEmpty(File directory) throws IOException {
    try (Stream<Path> files = Files.list(Files.createDirectories(directory.toPath()))) {
      if (files.findAny().isPresent()) {
        throw new IOException(directory + " has a log, and is not formatted");
      }
    }
  }
}
