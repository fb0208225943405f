package arch

import (
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func isPage(path string) bool { return strings.HasSuffix(path, ".md") }

var (
	link      = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	target    = regexp.MustCompile(`(?m)^([a-z][a-z0-9-]*):`)
	makeWords = regexp.MustCompile("(?m)(?:^\\s*|`)make ([a-z][a-z0-9-]*)")
	codeSpan  = regexp.MustCompile("`([^`\n]+)`")
)

func TestLinksOfEveryPage(t *testing.T) {
	for _, page := range files(t, isPage) {
		for _, m := range link.FindAllStringSubmatch(withoutFences(page.text), -1) {
			to, _, _ := strings.Cut(m[1], "#")
			if to == "" || strings.Contains(to, "://") || strings.HasPrefix(to, "mailto:") {
				continue
			}
			if !exists(path.Join(path.Dir(page.path), to)) {
				t.Errorf("%s: the link to %s leads nowhere", page.path, m[1])
			}
		}
	}
}

func TestMakeTargetsOfEveryPage(t *testing.T) {
	known := targets(t)
	for _, page := range files(t, isPage) {
		for _, m := range makeWords.FindAllStringSubmatch(page.text, -1) {
			if !slices.Contains(known, m[1]) {
				t.Errorf("%s: says `make %s`, which the Makefile does not have", page.path, m[1])
			}
		}
	}
}

func targets(t *testing.T) []string {
	var names []string
	for _, m := range target.FindAllStringSubmatch(read(t, "Makefile")+read(t, "bench/benchmarks.mk"), -1) {
		names = append(names, m[1])
	}
	return names
}

// A newcomer should need only two commands, "make run" and "make test". The README's code blocks must show no other make command, and
// CI must run the same test command.
func TestTheTwoCommands(t *testing.T) {
	var commands []string
	for _, line := range strings.Split(strings.Join(fences(read(t, "README.md")), "\n"), "\n") {
		command, _, _ := strings.Cut(line, "#")
		if command = strings.TrimSpace(command); strings.HasPrefix(command, "make ") {
			commands = append(commands, command)
		}
	}
	if want := []string{"make run", "make test"}; !slices.Equal(commands, want) {
		t.Errorf("the README's fenced make commands are %q, want %q", commands, want)
	}
	if text := read(t, ".ci/run"); !strings.Contains(text, "make test") {
		t.Error(".ci/run does not run the README's test command")
	}
}

// Paths that the documentation mentions in backticks must exist. Two forms are checked:
//   - A path that starts with a top-level folder is resolved from the repository root, and may contain "*".
//   - Any other name that ends in .go or .lua must match the end of some source file's path.
//
// The test ignores commands (which contain spaces), absolute paths, paths with a <placeholder>, and files that the reader is told to
// "Write".
func TestPathsOfEveryPage(t *testing.T) {
	const folders = `cmd|migrate|daemon|ops|component|sync|api|group|config|vip|gateway|internal|` +
		`lua|web|test|bench|packaging|systemd|ansible|docs|examples|scripts|tools|\.ci`
	top := regexp.MustCompile(`^(` + folders + `)/[\w./*-]*$`)
	code := regexp.MustCompile(`^\w[\w./-]*\.(go|lua)$`)
	future := regexp.MustCompile("Write `[^`]+`")
	sources := files(t, code.MatchString)
	for _, page := range files(t, isPage) {
		for _, m := range codeSpan.FindAllStringSubmatch(future.ReplaceAllString(withoutFences(page.text), ""), -1) {
			for _, name := range expand(m[1]) {
				found := true
				if top.MatchString(name) {
					matches, _ := filepath.Glob(filepath.Join("..", "..", "..", name)) // pathFromRoot only matches valid glob patterns
					found = len(matches) > 0
				} else if code.MatchString(name) {
					found = slices.ContainsFunc(sources, func(f file) bool { return strings.HasSuffix(f.path, "/"+name) })
				}
				if !found {
					t.Errorf("%s names %s, which does not exist", page.path, name)
				}
			}
		}
	}
}

// expandBraces expands braces like a shell: "a/{b,c}.go" becomes "a/b.go" and "a/c.go".
func expand(text string) []string {
	before, rest, _ := strings.Cut(text, "{")
	choices, after, closed := strings.Cut(rest, "}")
	if !closed || strings.ContainsAny(text, `" `) {
		return []string{text}
	}
	var all []string
	for choice := range strings.SplitSeq(choices, ",") {
		all = append(all, expand(before+choice+after)...)
	}
	return all
}

func TestPagesThatCodeNames(t *testing.T) {
	page := regexp.MustCompile(`(?:docs|/usr/share/doc/headgate)/([\w/-]+\.md)`)
	for _, f := range files(t, func(name string) bool { return !isPage(name) }) {
		for _, m := range page.FindAllStringSubmatch(f.text, -1) {
			if !exists("docs/" + m[1]) {
				t.Errorf("%s names %s, which does not exist", f.path, m[0])
			}
		}
	}
}

// fencedCodeBlocks returns the content of each fenced code block in a Markdown text.
func fences(text string) []string {
	parts := strings.Split(text, "\n```")
	var inside []string
	for i := 1; i < len(parts); i += 2 {
		_, body, _ := strings.Cut(parts[i], "\n") // drop the rest of the opening line, such as "sh"
		inside = append(inside, body)
	}
	return inside
}

func withoutFences(text string) string {
	parts := strings.Split(text, "\n```")
	var outside []string
	for i := 0; i < len(parts); i += 2 {
		outside = append(outside, parts[i])
	}
	return strings.Join(outside, "\n")
}

func TestFences(t *testing.T) {
	text := "a\n```sh\nmake run\n```\nb\n```\nx\ny\n```\n"
	if got, want := fences(text), []string{"make run", "x\ny"}; !slices.Equal(got, want) {
		t.Errorf("code blocks: got %q, want %q", got, want)
	}
	if got, want := withoutFences(text), "a\n\nb\n\n"; got != want {
		t.Errorf("text without code blocks: got %q, want %q", got, want)
	}
}
