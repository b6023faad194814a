package io.tensorhold.cli;

import io.tensorhold.client.TensorholdException;
import io.tensorhold.server.app.JdkLogging;
import io.tensorhold.server.app.ServerMain;
import io.tensorhold.server.base.Spelling;
import io.tensorhold.wire.channel.EventLoops;
import java.io.IOException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.ServiceLoader;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletionException;
import java.util.logging.Level;
import java.util.logging.Logger;
import java.util.regex.Pattern;
import picocli.CommandLine;
import picocli.CommandLine.Command;
import picocli.CommandLine.Help.Ansi;
import picocli.CommandLine.Model.CommandSpec;
import picocli.CommandLine.ParseResult;
import picocli.CommandLine.Spec;
import picocli.CommandLine.Unmatched;

/** The entry point of every {@code tensorhold} subcommand. */
@Command(
    name = "tensorhold",
    mixinStandardHelpOptions = true,
    description = "A parameter server that does not forget.",
    footerHeading = "%nA first look:%n",
    footer = {
      "  tensorhold server --data-dir data              a server on 127.0.0.1:7070",
      "  tensorhold load model.safetensors --name bert  store a checkpoint",
      "  tensorhold describe bert                       what it is and what it takes",
      "  tensorhold pull 'bert/layer.0.weight[0:3]'     some of its values",
      "  tensorhold stat bert                           norm and extremes of tensors",
      "  tensorhold export bert out.safetensors         get it back, byte for byte"
    },
    subcommands = {
      ServerCommand.class,
      LoadCommand.class,
      ExportCommand.class,
      LsCommand.class,
      DescribeCommand.class,
      PullCommand.class,
      StatCommand.class,
      CreateTableCommand.class,
      PullRowsCommand.class,
      ScanCommand.class,
      CountCommand.class,
      ExportTableCommand.class,
      ImportTableCommand.class,
      ChangesCommand.class,
      FollowCommand.class,
      EvictionCommand.class,
      SetOptimizerCommand.class,
      RmCommand.class,
      SealCommand.class,
      TagCommand.class,
      VersionsCommand.class,
      ForkCommand.class,
      MvCommand.class,
      RollbackCommand.class,
      DiffCommand.class,
      WatchCommand.class,
      DuCommand.class,
      GcCommand.class,
      PlanCommand.class,
      CheckpointCommand.class,
      RestoreCommand.class,
      PruneCommand.class,
      VerifyCommand.class,
      StatusCommand.class,
      TopCommand.class,
      AccessCommand.class,
      CreateClusterCommand.class,
      MoveLeadersCommand.class,
      DrainServerCommand.class,
      RemoveServerCommand.class
    })
public final class Main implements Callable<Integer> {
  /** A token, as a cluster makes them. */
  static final Pattern TOKEN = Pattern.compile("tensorhold_[A-Za-z0-9_-]{43}");

  private static final Logger GRPC_LOG = Logger.getLogger("io.grpc");

  /** What people try first, and the command that does it. */
  private static final Map<String, String> MEANT =
      Map.ofEntries(
          Map.entry("get", "pull"),
          Map.entry("show", "describe"),
          Map.entry("info", "describe"),
          Map.entry("inspect", "describe"),
          Map.entry("list", "ls"),
          Map.entry("delete", "rm"),
          Map.entry("remove", "rm"),
          Map.entry("del", "rm"),
          Map.entry("import", "load"),
          Map.entry("upload", "load"),
          Map.entry("save", "export"),
          Map.entry("download", "export"),
          Map.entry("copy", "fork"),
          Map.entry("clone", "fork"),
          Map.entry("snapshot", "seal"),
          Map.entry("backup", "checkpoint"),
          Map.entry("start", "server"),
          Map.entry("serve", "server"),
          Map.entry("cluster", "status"),
          Map.entry("size", "du"));

  @Override
  public Integer call() {
    CommandLine.usage(this, System.out);
    return 0;
  }

  /** Runs a command; the exit status: 0 done, 1 failed, 2 wrong usage. */
  public static int run(String... args) {
    if (args.length > 0 && args[0].equals("server")) {
      return ServerMain.run(Arrays.copyOfRange(args, 1, args.length));
    }
    if (Arrays.equals(args, new String[] {"help", "server"})) {
      return ServerMain.run(new String[] {"--help"});
    }
    if (args.length == 1 && List.of("--version", "-V", "version").contains(args[0])) {
      System.out.println(version());
      return 0;
    }
    if (args.length > 0 && MEANT.containsKey(args[0])) {
      Output.error(
          "there is no command %s; did you mean %s? See tensorhold %2$s --help"
              .formatted(args[0], MEANT.get(args[0])));
      return CommandLine.ExitCode.USAGE;
    }
    JdkLogging.forward();
    if (System.getenv("TENSORHOLD_LOG_LEVEL") == null) {
      System.setProperty("TENSORHOLD_LOG_LEVEL", "WARN");
      // gRPC logs through the JDK; what it has to say reaches the user as the command's own error.
      GRPC_LOG.setLevel(Level.OFF);
    }
    return flowing(commandLine(args.length > 0 ? args[0] : ""))
        .setCaseInsensitiveEnumValuesAllowed(true)
        .setUsageHelpAutoWidth(true)
        .setColorScheme(
            CommandLine.Help.defaultColorScheme(Terminal.colours() ? Ansi.ON : Ansi.OFF))
        .setParameterExceptionHandler(Main::refused)
        .setExecutionExceptionHandler(Main::failed)
        .execute(ArgumentFiles.withEscapedNames(args));
  }

  /**
   * The command of a name alone, or every command if none of this module has it: to read the
   * options of all takes longer than most of them run.
   */
  private static CommandLine commandLine(String name) {
    for (Class<?> command : Main.class.getAnnotation(Command.class).subcommands()) {
      if (command.getAnnotation(Command.class).name().equals(name)) {
        return new CommandLine(CommandSpec.create().name("tensorhold")).addSubcommand(command);
      }
    }
    return commandLine();
  }

  /** Joins the lines of paragraphs below the options: the terminal's width is to break them. */
  static CommandLine flowing(CommandLine all) {
    for (CommandLine command : all.getSubcommands().values()) {
      var usage = command.getCommandSpec().usageMessage();
      usage.footer(
          String.join("\n", usage.footer())
              .replaceAll("(?m)^(\\S.*)\n(?=\\S)", "$1 ")
              .split("\n", -1));
    }
    return all;
  }

  /** The release, which only a jar knows, and the commit that it was built from. */
  private static String version() {
    String release = Main.class.getPackage().getImplementationVersion();
    String commit = System.getProperty("tensorhold.commit");
    return "tensorhold "
        + (release == null ? "development" : release)
        + (commit == null ? "" : " (" + commit + ")");
  }

  /** Every command; those of the examples module if the class path has it, else what says so. */
  public static CommandLine commandLine() {
    CommandLine all = new CommandLine(new Main());
    all.getCommandSpec().version(version());
    for (Callable<?> example : ServiceLoader.load(Callable.class)) {
      all.addSubcommand(example);
    }
    for (String example : List.of("demo", "compare", "example")) {
      if (!all.getSubcommands().containsKey(example)) {
        all.addSubcommand(example, new AbsentExample());
      }
    }
    return all.addSubcommand(new CommandLine.HelpCommand()).addSubcommand(new CompletionCommand());
  }

  /** One line, which no help scrolls away. */
  private static int refused(CommandLine.ParameterException refusal, String[] args) {
    CommandSpec command = refusal.getCommandLine().getCommandSpec();
    String text = String.valueOf(refusal.getMessage());
    text = Character.toLowerCase(text.charAt(0)) + text.substring(1);
    List<String> unmatched =
        refusal instanceof CommandLine.UnmatchedArgumentException known
            ? known.getUnmatched()
            : List.of();
    // A misspelt option is why a required one is missing, or why its value is one word too many.
    for (String word : refusal.getCommandLine().getUnmatchedArguments()) {
      if (command.subcommands().isEmpty() && word.matches("--?\\p{Alpha}.*")) {
        text = "unknown option: '%s'".formatted(word.replaceFirst("=.*", ""));
        unmatched = List.of(word);
        break;
      }
    }
    if (!unmatched.isEmpty() && !command.subcommands().isEmpty()) {
      String word = unmatched.getFirst().replaceFirst("=.*", "");
      for (String name : args) {
        CommandLine later = command.subcommands().get(name);
        if (later != null && later.getCommandSpec().optionsMap().containsKey(word)) {
          Output.error(
              "options follow the command: %s %s"
                  .formatted(later.getCommandSpec().qualifiedName(), word));
          return CommandLine.ExitCode.USAGE;
        }
      }
      if (!word.startsWith("-")) {
        text = "there is no command '%s'".formatted(word);
      }
    }
    if (!unmatched.isEmpty()) {
      String word = unmatched.getFirst().replaceFirst("=.*", "");
      String meant =
          Spelling.nearest(
              word,
              word.startsWith("-")
                  ? command.optionsMap().keySet()
                  : command.subcommands().keySet());
      text += meant == null ? "" : "; did you mean %s?".formatted(meant);
    }
    Output.error("%s See %s --help".formatted(sentence(text), command.qualifiedName()));
    return CommandLine.ExitCode.USAGE;
  }

  private static String sentence(String text) {
    return text.endsWith("?") || text.endsWith(".") ? text : text + ".";
  }

  private static int failed(Exception error, CommandLine command, ParseResult parsed) {
    Throwable cause = error;
    while ((cause instanceof CompletionException || cause instanceof java.io.UncheckedIOException)
        && cause.getCause() != null) {
      cause = cause.getCause();
    }
    boolean debug = parsed.expandedArgs().contains("--debug");
    Output.error(text(cause));
    if (debug) {
      cause.printStackTrace();
    }
    return 1;
  }

  /**
   * What a user is told of a failure, without tokens that were given in place of something else.
   */
  static String text(Throwable failure) {
    return TOKEN.matcher(whole(failure)).replaceAll("tensorhold_...");
  }

  private static String whole(Throwable failure) {
    return switch (failure) {
      case TensorholdException e -> "%s (%s)".formatted(e.getMessage(), e.reason());
      case CliFailure e -> String.valueOf(e.getMessage());
      case java.nio.file.NoSuchFileException e -> "no such file: " + e.getMessage();
      case java.nio.file.AccessDeniedException e -> "no permission: " + e.getMessage();
      case IOException e -> String.valueOf(e.getMessage());
      case IllegalArgumentException e -> String.valueOf(e.getMessage());
      default -> "unforeseen: " + failure + "; run again with --debug for the details";
    };
  }

  /** Stands for a command of the examples module in a package, which comes without it. */
  @Command(description = "Part of the source tree: ./tensorhold there runs it.")
  static final class AbsentExample implements Callable<Integer> {
    @Spec private CommandSpec spec = CommandSpec.create();
    @Unmatched private List<String> ignored = new ArrayList<>();

    @Override
    public Integer call() {
      throw new CliFailure(
          "%1$s is not in this package: run ./tensorhold %1$s in the source tree of %2$s"
              .formatted(spec.name(), version()));
    }
  }

  /** Runs a command as a process of its own. */
  public static void main(String[] args) {
    int status = RawArguments.areDecoded(args) ? run(args) : 2;
    boolean server = args.length > 0 && args[0].equals("server"); // its output is no result
    if (!server && System.out.checkError() && !Terminal.outputIsPipe()) {
      Output.error(
          "the output is incomplete: standard output can't be written to, as on a full disk."
              + " What the command has changed stays changed");
      status = Math.max(status, 1);
    }
    EventLoops.endClients();
    System.exit(status);
  }
}
