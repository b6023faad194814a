package io.tensorhold.simulation;

import static java.util.Map.entry;

import java.io.ByteArrayOutputStream;
import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.lang.classfile.ClassFile;
import java.lang.classfile.ClassHierarchyResolver;
import java.lang.classfile.ClassTransform;
import java.lang.classfile.CodeBuilder;
import java.lang.classfile.CodeElement;
import java.lang.classfile.CodeTransform;
import java.lang.classfile.Opcode;
import java.lang.classfile.instruction.InvokeInstruction;
import java.lang.constant.ClassDesc;
import java.lang.constant.ConstantDescs;
import java.lang.constant.MethodTypeDesc;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;

/**
 * A class loader that moves the product's classes into the simulation: their references to clocks,
 * threads, random numbers and the network are replaced by simulated ones. All else in them is as
 * compiled.
 *
 * <p>Classes of libraries and of the JDK are not changed. Their own timeouts are in real time, of
 * which a run takes so little that they never expire.
 */
public final class SimulationLoader extends ClassLoader {
  private static final String HERE = "io/tensorhold/simulation/";

  /** Classes that are loaded here; all others come from the parent. */
  private static final Pattern SIMULATED =
      Pattern.compile("io\\.tensorhold\\.(server|client|simulation\\.world)\\..*");

  /** Replacements of classes, by their names in class files. */
  private static final Map<String, String> STAND_INS =
      Map.ofEntries(
          entry("java/lang/System", HERE + "SimulatedSystem"),
          entry("java/lang/Thread$Builder$OfPlatform", HERE + "SimulatedThreads"),
          entry("java/lang/Thread$Builder$OfVirtual", HERE + "SimulatedThreads"),
          entry("java/lang/Thread$Builder", HERE + "SimulatedThreads"),
          entry("java/util/concurrent/Executors", HERE + "SimulatedExecutors"),
          entry("java/util/concurrent/ThreadLocalRandom", HERE + "SimulatedRandom"),
          entry("java/util/concurrent/locks/LockSupport", HERE + "SimulatedLockSupport"),
          entry("java/net/ServerSocket", HERE + "net/SimulatedServerSocket"),
          entry("java/net/Socket", HERE + "net/SimulatedSocket"),
          entry("io/grpc/netty/NettyChannelBuilder", HERE + "net/SimulatedChannelBuilder"),
          entry("io/grpc/netty/NettyServerBuilder", HERE + "net/SimulatedServerBuilder"),
          entry("io/tensorhold/wire/channel/Sockets", HERE + "net/SimulatedSockets"),
          entry("io/tensorhold/wire/channel/ChannelSettings", HERE + "net/SimulatedTransport"));

  private static final Pattern NAMES =
      Pattern.compile(
          STAND_INS.keySet().stream()
              .sorted((a, b) -> b.length() - a.length())
              .map(Pattern::quote)
              .collect(Collectors.joining("|", "(^|L)(", ")(?=$|[;<])")));

  /**
   * Redirected methods: "class.name" to the class with a static method of that name, which takes
   * the object, if any, as its first argument.
   */
  private static final Map<String, String> REDIRECTED =
      Map.ofEntries(
          entry("java/lang/Thread.ofPlatform", "SimulatedThreads$Statics"),
          entry("java/lang/Thread.ofVirtual", "SimulatedThreads$Statics"),
          entry("java/lang/Thread.startVirtualThread", "SimulatedThreads$Statics"),
          entry("java/lang/Thread.sleep", "SimulatedThreads$Statics"),
          entry("java/util/UUID.randomUUID", "SimulatedRandom"),
          entry("java/util/concurrent/CompletableFuture.delayedExecutor", "SimulatedExecutors"),
          entry("java/util/concurrent/CompletableFuture.completeOnTimeout", "SimulatedWaits"),
          entry("io/tensorhold/server/store/DiskFaults.beforeWrite", "SimulatedDisk"),
          entry("io/tensorhold/server/store/DiskFaults.beforeResume", "SimulatedDisk"),
          entry("io/tensorhold/server/base/OffHeap.allocate", "SimulatedMemory"),
          entry("io/tensorhold/server/base/OffHeap.free", "SimulatedMemory"),
          entry("java/nio/channels/FileChannel.open", "SimulatedNatives"),
          entry("org/rocksdb/RocksDB.open", "SimulatedNatives"),
          entry(
              "io/tensorhold/server/raft/log/HeldTransactions.transactionsOf",
              "raft/SimulatedRaft"),
          entry("org/apache/ratis/server/RaftServer$Builder.build", "raft/SimulatedRaft"),
          entry("org/apache/ratis/client/RaftClient$Builder.build", "raft/SimulatedRaft"));

  private static final Pattern TIMED_TYPE =
      Pattern.compile("\\(JLjava/util/concurrent/TimeUnit;\\)(.*)");

  /** Methods with a timeout (long, TimeUnit), and the type that declares each. */
  private static final Map<String, String> TIMED_ON =
      Map.of(
          "awaitTermination", "java/util/concurrent/ExecutorService",
          "await", "java/util/concurrent/CountDownLatch",
          "poll", "java/util/concurrent/BlockingQueue",
          "get", "java/util/concurrent/Future",
          "orTimeout", "java/util/concurrent/CompletableFuture",
          "tryLock", "java/util/concurrent/locks/Lock");

  /**
   * Calls of the JDK that wait in real time, or end by a thread of the JVM. One that is not
   * redirected would make a seed's history depend on the machine's load.
   */
  private static final Pattern REAL_TIME =
      Pattern.compile(
          "java/(?!util/concurrent/ScheduledExecutorService\\.)[^.]*\\.("
              + "(wait|timedWait|sleep|awaitNanos|awaitUntil)\\(.*"
              + "|join\\([JL].*\\)[VZ]"
              + "|\\w+\\(.*JLjava/util/concurrent/TimeUnit;.*)");

  static {
    registerAsParallelCapable();
  }

  /** A loader over the class path of another. */
  public SimulationLoader(ClassLoader parent) {
    super("simulation", parent);
  }

  @Override
  protected Class<?> loadClass(String name, boolean resolve) throws ClassNotFoundException {
    if (!SIMULATED.matcher(name).matches()) {
      return super.loadClass(name, resolve);
    }
    synchronized (getClassLoadingLock(name)) {
      Class<?> loaded = findLoadedClass(name);
      return loaded != null ? loaded : define(name);
    }
  }

  private Class<?> define(String name) throws ClassNotFoundException {
    try (InputStream in = getParent().getResourceAsStream(name.replace('.', '/') + ".class")) {
      if (in == null) {
        throw new ClassNotFoundException(name);
      }
      byte[] bytes = redirect(rename(in.readAllBytes()));
      return defineClass(name, bytes, 0, bytes.length);
    } catch (IOException e) {
      throw new ClassNotFoundException(name, e);
    }
  }

  /** Replaces class names in the constant pool of a class file. */
  private static byte[] rename(byte[] classFile) throws IOException {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream(classFile.length + 1024);
    DataOutputStream out = new DataOutputStream(bytes);
    DataInputStream in = new DataInputStream(new java.io.ByteArrayInputStream(classFile));
    out.writeLong(in.readLong()); // magic number and version
    int count = in.readUnsignedShort();
    out.writeShort(count);
    for (int i = 1; i < count; i++) {
      int tag = in.readUnsignedByte();
      out.writeByte(tag);
      switch (tag) {
        case ClassFileTags.UTF8 -> out.writeUTF(renamed(in.readUTF()));
        case ClassFileTags.LONG, ClassFileTags.DOUBLE -> {
          out.writeLong(in.readLong());
          i++; // these take two places
        }
        case ClassFileTags.METHOD_HANDLE -> out.write(in.readNBytes(3));
        case ClassFileTags.CLASS,
            ClassFileTags.STRING,
            ClassFileTags.METHOD_TYPE,
            ClassFileTags.MODULE,
            ClassFileTags.PACKAGE ->
            out.writeShort(in.readUnsignedShort());
        default -> out.writeInt(in.readInt());
      }
    }
    in.transferTo(out);
    return bytes.toByteArray();
  }

  private static String renamed(String text) {
    if (text.indexOf('/') < 0) {
      return text;
    }
    Matcher names = NAMES.matcher(text);
    return names.replaceAll(
        found -> Matcher.quoteReplacement(found.group(1) + STAND_INS.get(found.group(2))));
  }

  /** Tags of a class file's constants (JVMS 4.4). */
  private static final class ClassFileTags {
    static final int UTF8 = 1;
    static final int LONG = 5;
    static final int DOUBLE = 6;
    static final int CLASS = 7;
    static final int STRING = 8;
    static final int METHOD_HANDLE = 15;
    static final int METHOD_TYPE = 16;
    static final int MODULE = 19;
    static final int PACKAGE = 20;

    private ClassFileTags() {}
  }

  private byte[] redirect(byte[] classFile) {
    ClassFile file =
        ClassFile.of(
            ClassFile.ClassHierarchyResolverOption.of(
                ClassHierarchyResolver.ofResourceParsing(getParent())
                    .orElse(ClassHierarchyResolver.defaultResolver())));
    CodeTransform calls =
        (code, element) -> {
          if (element instanceof InvokeInstruction call) {
            Target target = target(call);
            if (target != null) {
              code.invokestatic(target.owner, call.name().stringValue(), target.type);
              if (target.cast != null) {
                code.checkcast(target.cast);
              }
              return;
            }
          }
          code.with(element);
        };
    ClassTransform initializers =
        ClassTransform.transformingMethodBodies(
            method -> method.methodName().equalsString(ConstantDescs.CLASS_INIT_NAME),
            SimulationLoader::withFixedRandom);
    byte[] redirected =
        file.transformClass(file.parse(classFile), ClassTransform.transformingMethodBodies(calls));
    return file.transformClass(file.parse(redirected), initializers);
  }

  private static void withFixedRandom(CodeBuilder code, CodeElement element) {
    if (element instanceof InvokeInstruction call
        && call.owner().asInternalName().equals(HERE + "SimulatedRandom")
        && call.name().equalsString("current")) {
      code.invokestatic(call.owner().asSymbol(), "fixed", call.typeSymbol());
    } else {
      code.with(element);
    }
  }

  /**
   * The type of a class in a redirected signature. Simulated classes are Object there: the
   * simulation itself would get the unsimulated class of the same name.
   */
  private static ClassDesc seenHere(String owner) {
    return SIMULATED.matcher(owner.replace('/', '.')).matches()
        ? ConstantDescs.CD_Object
        : ClassDesc.ofInternalName(owner);
  }

  private record Target(
      ClassDesc owner, MethodTypeDesc type, @org.jspecify.annotations.Nullable ClassDesc cast) {}

  private static @org.jspecify.annotations.Nullable Target target(InvokeInstruction call) {
    String owner = call.owner().asInternalName();
    String name = call.name().stringValue();
    MethodTypeDesc type = call.typeSymbol();
    String elsewhere = REDIRECTED.get(owner + "." + name);
    boolean ofObject = call.opcode() != Opcode.INVOKESTATIC;
    if (elsewhere != null) {
      return new Target(
          ClassDesc.ofInternalName(HERE + elsewhere),
          ofObject ? type.insertParameterTypes(0, seenHere(owner)) : type,
          null);
    }
    if (ofObject && name.equals("withDeadlineAfter")) { // of a stub or of CallOptions
      return new Target(
          ClassDesc.ofInternalName(HERE + "SimulatedWaits"),
          type.insertParameterTypes(0, type.returnType()),
          null);
    }
    if (ofObject
        && TIMED_ON.containsKey(name)
        && owner.startsWith("java/util/concurrent/")
        && TIMED_TYPE.matcher(type.descriptorString()).matches()) {
      return new Target(
          ClassDesc.ofInternalName(HERE + "SimulatedWaits"),
          type.insertParameterTypes(0, ClassDesc.ofInternalName(TIMED_ON.get(name))),
          null);
    }
    if (REAL_TIME.matcher(owner + "." + name + type.descriptorString()).matches()) {
      Simulation.current()
          .find(
              "simulated code calls %s.%s, which waits in real time: redirect it in SimulationLoader"
                  .formatted(owner, name));
    }
    return null;
  }
}
