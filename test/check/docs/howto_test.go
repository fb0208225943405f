package docs

import (
	"path"
	"strings"
	"testing"

	"headgate/test/system/howto"
)

// Every how-to guide must have the structure that howto.Parse expects. The system tests in test/system/howto rely on that structure to
// execute all code blocks of every guide.
func TestEveryHowToGuideParses(t *testing.T) {
	for _, p := range readPages(t) {
		if path.Dir(p.path) != "docs/howto" {
			continue
		}
		if _, err := howto.Parse(p.text); err != nil {
			t.Errorf("%s: %v", p.path, err)
		}
	}
}

// A valid guide becomes invalid without its goal, its prerequisites, a step's number, a YAML block's file name or the expected output.
func TestMistakesInAHowToAreFound(t *testing.T) {
	const validGuide = "# Title\n\nThe goal.\n\n## Prerequisites\n\n- [A](a.md)\n\n## 1. Save\n\n```yaml\n# a.yaml\nk: v\n```\n\n" +
		"## 2. Check\n\n```sh\ncat a.yaml\n```\n\n```text\nk: v\n```\n"
	if _, err := howto.Parse(validGuide); err != nil {
		t.Fatal(err)
	}
	for _, part := range []string{"The goal.\n\n", "## Prerequisites\n", "1. ", "# a.yaml\n", "```text\nk: v\n```\n"} {
		if _, err := howto.Parse(strings.Replace(validGuide, part, "", 1)); err == nil {
			t.Errorf("a page without %q was accepted", part)
		}
	}
}

// In a guide's expected output, "..." matches any text, or any number of lines if it stands alone. Differences in whitespace are ignored.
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
