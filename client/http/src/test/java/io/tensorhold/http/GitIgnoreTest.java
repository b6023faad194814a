package io.tensorhold.http;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import org.junit.jupiter.api.Test;

class GitIgnoreTest {
  /** Rules have | between them, and paths spaces. */
  private static void check(String rules, String ignored, String kept) {
    GitIgnore parsed = new GitIgnore(rules.replace("|", "\r\n"));
    assertThat(ignored.split(" ")).as(rules).allMatch(parsed::ignores);
    assertThat(kept.split(" ")).as(rules).noneMatch(parsed::ignores);
  }

  @Test
  void patternsMatchAtAnyDepthUnlessTheyHaveASlash() {
    check(".env  |#a||\\#b", ".env a/.env .env/x #b", "a.env #a");
    check("/top|a/b", "top top/x a/b a/b/c", "x/top x/a/b");
    check("[^/]*.key", "a.key", "x/a.key .key");
    check("checkpoint-*/", "checkpoint-5/a x/checkpoint-/a", "checkpoint-5");
  }

  @Test
  void wildcardsStayWithinANameUnlessTheyAreDoubled() {
    check("*.py[cod]|v?|[!a-c]x", "a/b.pyc v1 dx", "b.py v12 bx");
    check("****/b", "b a/a/b", "a/bb");
    check("*[|\\[a", "[a", "b[");
    check("[a\\-c]|x[\\]y]", "a - c x] xy", "b ] \\ x\\");
    check("a/*.log|b/**/c|d/**", "a/1.log b/c b/1/2/c d/1/2", "a/1/2.log b/cc d");
  }

  @Test
  void tooManyRulesAreRefused() {
    assertThatThrownBy(() -> new GitIgnore("a\n".repeat(8193))).hasMessageContaining("limit=8192");
  }

  @Test
  void theLastRuleDecidesButNotWithinAnIgnoredFolder() {
    check("*.bin|!keep.bin|out/|!out/a", "x.bin out/a", "keep.bin a/keep.bin");
  }

  @Test
  void setsHaveClassesAndCarriageReturns() {
    check("*|![[:alpha:]]*", "1a _", "a1 Z");
    check("v[[:digit:][:punct:]]|[:alpha:]", "v1 v_ v] a :", "va b");
    check("Icon\r|x[\r]", "Icon\r x\r", "Icon/logo.png ]");
  }
}
