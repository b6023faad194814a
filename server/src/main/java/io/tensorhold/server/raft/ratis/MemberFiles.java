package io.tensorhold.server.raft.ratis;

import java.lang.classfile.ClassBuilder;
import java.lang.classfile.ClassElement;
import java.lang.classfile.CodeBuilder;
import java.lang.classfile.CodeElement;
import java.lang.classfile.CodeTransform;
import java.lang.classfile.MethodModel;
import java.lang.classfile.MethodTransform;
import java.lang.constant.ClassDesc;
import java.lang.constant.ConstantDescs;
import java.lang.constant.MethodTypeDesc;
import java.util.function.Consumer;
import org.apache.ratis.server.storage.StorageImplUtils;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A correction of Ratis' files with the members of a group, so that their faults end no group.
 *
 * <p>Ratis 3.3.1 closes a group if it can't write the members as it applies their entry, which each
 * new leader appends. A full disk would then serve no reads, and take no deletion that frees it.
 * The log has that entry until {@link LogPurger} has written the file, so the group goes on.
 *
 * <p>Nor does Ratis start a group whose file it can't read, and it keeps the lock of its log then.
 * Here the state machine decides, which knows whether the log names the members.
 *
 * <p>A second file, with the members that a group was made with, is not written: a log without
 * members is deleted at a start, and made anew.
 *
 * <p>The class is changed before Ratis loads it, as in {@link AtomicFiles}.
 */
public final class MemberFiles {
  private static final Logger log = LoggerFactory.getLogger(MemberFiles.class);
  private static final ClassDesc SELF = ClassDesc.of(MemberFiles.class.getName());
  private static final ClassDesc FAILURE = ClassDesc.of(Exception.class.getName());

  private MemberFiles() {}

  /** Corrects the class, once in a process. To be called before Ratis opens a log. */
  public static void correct() {
    ClassCorrection.apply(
        StorageImplUtils.class,
        "RaftStorageImpl.class",
        MemberFiles::change,
        "a full disk can close a group when its leader changes");
  }

  private static void change(ClassBuilder type, ClassElement element) {
    if (!(element instanceof MethodModel method)) {
      type.with(element);
      return;
    }
    switch (method.methodName().stringValue()) {
      case "writeRaftConfiguration" -> // AtomicFiles logs the failure
          type.transformMethod(method, catching(code -> code.pop().return_()));
      case "readRaftConfiguration" -> type.transformMethod(method, catching(MemberFiles::none));
      case "writeBootstrapConfiguration", "deleteBootstrapConfiguration" ->
          type.withMethodBody(
              method.methodName(),
              method.methodType(),
              method.flags().flagsMask(),
              CodeBuilder::return_);
      default -> type.with(element);
    }
  }

  private static void none(CodeBuilder code) {
    code.invokestatic(SELF, "unread", MethodTypeDesc.of(ConstantDescs.CD_void, FAILURE))
        .aconst_null()
        .areturn();
  }

  /** Gives a method a handler of all exceptions: an empty file causes an unchecked one. */
  private static MethodTransform catching(Consumer<CodeBuilder> handler) {
    return MethodTransform.transformingCode(
        new CodeTransform() {
          @Override
          public void accept(CodeBuilder code, CodeElement element) {
            code.with(element);
          }

          @Override
          public void atEnd(CodeBuilder code) {
            var end = code.newBoundLabel();
            code.exceptionCatch(code.startLabel(), end, end, FAILURE);
            handler.accept(code);
          }
        });
  }

  /** Logs a failed read; called by the corrected class. */
  public static void unread(Exception failure) {
    log.warn("the file with a group's members can't be read: {}", failure.toString());
  }
}
