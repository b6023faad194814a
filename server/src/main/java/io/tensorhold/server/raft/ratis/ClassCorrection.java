package io.tensorhold.server.raft.ratis;

import java.io.IOException;
import java.io.InputStream;
import java.lang.classfile.ClassFile;
import java.lang.classfile.ClassTransform;
import java.lang.invoke.MethodHandles;
import java.util.HashSet;
import java.util.Objects;
import java.util.Set;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Changes classes of Ratis before it loads them, each once in a process. */
final class ClassCorrection {
  private static final Logger log = LoggerFactory.getLogger(ClassCorrection.class);
  private static final Set<String> CORRECTED = new HashSet<>();

  private ClassCorrection() {}

  /**
   * Defines a class with changed code.
   *
   * @param neighbour another class of its package
   * @param risk what is logged if that fails
   */
  static synchronized void apply(
      Class<?> neighbour, String classFile, ClassTransform change, String risk) {
    if (!CORRECTED.add(classFile)) {
      return;
    }
    ClassFile format = ClassFile.of();
    try (InputStream in = neighbour.getResourceAsStream(classFile)) {
      byte[] changed =
          format.transformClass(format.parse(Objects.requireNonNull(in).readAllBytes()), change);
      var _ = MethodHandles.privateLookupIn(neighbour, MethodHandles.lookup()).defineClass(changed);
    } catch (IOException | IllegalAccessException | LinkageError e) {
      log.warn("{}: {}", risk, e.toString());
    }
  }
}
