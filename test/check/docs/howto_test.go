package docs

import (
	"path"
	"strings"
	"testing"

	"headgate/test/system/howto"
)

// test/system/howto runs every page in the folder, so a guide that passes here also has a test that covers all its code blocks.
func TestEveryHowToHasTheStructureAndCanBeRun(t *testing.T) {
	for _, p := range pages(t) {
		if path.Dir(p.path) != "docs/howto" {
			continue
		}
		if _, err := howto.Parse(p.text); err != nil {
			t.Errorf("%s: %v", p.path, err)
		}
	}
}

func TestMistakesInAHowToAreFound(t *testing.T) {
	const good = "# Title\n\nThe goal.\n\n## Prerequisites\n\n- [A](a.md)\n\n## 1. Save\n\n```yaml\n# a.yaml\nk: v\n```\n\n" +
		"## 2. Check\n\n```sh\ncat a.yaml\n```\n\n```text\nk: v\n```\n"
	if _, err := howto.Parse(good); err != nil {
		t.Fatal(err)
	}
	for _, part := range []string{"The goal.\n\n", "## Prerequisites\n", "1. ", "# a.yaml\n", "```text\nk: v\n```\n"} {
		if _, err := howto.Parse(strings.Replace(good, part, "", 1)); err == nil {
			t.Errorf("a page without %q was accepted", part)
		}
	}
}

func TestExpectedOutputOfAHowTo(t *testing.T) {
	step := howto.Step{Output: "HTTP/2 200\n...\nage: ...\n"}
	for output, want := range map[string]bool{
		"HTTP/2  200 \r\nage: 3\r\n\r\n": true,
		"HTTP/2 200\na: b\nc: d\nage: 3": true,
		"HTTP/2 404\nage: 3\n":           false,
		"error\nHTTP/2 200\nage: 3\n":    false,
		"HTTP/2 200\nage: 3\nerror\n":    false,
		"":                               false,
	} {
		if got := step.Matches(output); got != want {
			t.Errorf("%q: got %t, want %t", output, got, want)
		}
	}
}
