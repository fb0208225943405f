package arch

import (
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"headgate/test/kit/search"
)

func isMarkdown(path string) bool { return strings.HasSuffix(path, ".md") }

func TestMarkdownLinksPointToExistingFiles(t *testing.T) {
	markdownLink := search.Compile(t, `\]\(([^)\s]+)\)`)
	for _, page := range readMatchingFiles(t, isMarkdown) {
		for _, m := range markdownLink.FindAll(stripCodeBlocks(page.text)) {
			linkedPath, _, _ := strings.Cut(m[1], "#")
			if linkedPath == "" || strings.Contains(linkedPath, "://") || strings.HasPrefix(linkedPath, "mailto:") {
				continue
			}
			if !existsInRepo(path.Join(path.Dir(page.path), linkedPath)) {
				t.Errorf("%s: the link to %s leads nowhere", page.path, m[1])
			}
		}
	}
}

func TestDocumentedMakeTargetsExist(t *testing.T) {
	known := listMakeTargets(t)
	makeCommand := search.Compile(t, "(?m)(?:^\\s*|`)make ([a-z][a-z0-9-]*)")
	for _, page := range readMatchingFiles(t, isMarkdown) {
		for _, m := range makeCommand.FindAll(page.text) {
			if !slices.Contains(known, m[1]) {
				t.Errorf("%s: says `make %s`, which the Makefile does not have", page.path, m[1])
			}
		}
	}
}

func listMakeTargets(t *testing.T) []string {
	var names []string
	makefiles := readRepoFile(t, "Makefile") + readRepoFile(t, "bench/benchmarks.mk")
	for _, m := range search.Compile(t, `(?m)^([a-z][a-z0-9-]*):`).FindAll(makefiles) {
		names = append(names, m[1])
	}
	return names
}

// A newcomer should need only two commands, "make run" and "make test". The README's code blocks must show no other make command, and
// CI must run the same test command.
func TestReadmeShowsOnlyMakeRunAndMakeTest(t *testing.T) {
	var commands []string
	blocks := fencedCodeBlocks(readRepoFile(t, "README.md"))
	code := strings.Join(blocks, "\n")
	for line := range strings.SplitSeq(code, "\n") {
		command, _, _ := strings.Cut(line, "#")
		command = strings.TrimSpace(command)
		if strings.HasPrefix(command, "make ") {
			commands = append(commands, command)
		}
	}
	if want := []string{"make run", "make test"}; !slices.Equal(commands, want) {
		t.Errorf("the README's fenced make commands are %q, want %q", commands, want)
	}
	if text := readRepoFile(t, ".ci/run"); !strings.Contains(text, "make test") {
		t.Error(".ci/run does not run the README's test command")
	}
}

// Paths that the documentation mentions in backticks must exist. Two forms are checked:
//   - A path that starts with a top-level folder is resolved from the repository root, and may contain "*".
//   - Any other name that ends in .go or .lua must match the end of some source file's path.
//
// The test ignores commands (which contain spaces), absolute paths, and paths with a <placeholder>. It also ignores a file that the reader
// is told to create, as in "Write `example.lua`".
func TestDocumentedPathsExist(t *testing.T) {
	const folders = `cmd|migrate|daemon|ops|component|sync|api|group|config|vip|gateway|internal|` +
		`lua|web|test|bench|packaging|systemd|ansible|docs|examples|scripts|tools|\.ci`
	pathFromRoot := regexp.MustCompile(`^(` + folders + `)/[\w./*-]*$`)
	sourceFileName := regexp.MustCompile(`^\w[\w./-]*\.(go|lua)$`)
	fileToCreate := regexp.MustCompile("Write `[^`]+`")
	codeSpan := search.Compile(t, "`([^`\n]+)`")
	sources := readMatchingFiles(t, sourceFileName.MatchString)
	for _, page := range readMatchingFiles(t, isMarkdown) {
		prose := stripCodeBlocks(page.text)
		prose = fileToCreate.ReplaceAllString(prose, "")
		for _, m := range codeSpan.FindAll(prose) {
			for _, name := range expandBraces(m[1]) {
				found := true // stays true for a name of neither form, which is not checked
				if pathFromRoot.MatchString(name) {
					matches, _ := filepath.Glob(filepath.Join("..", "..", "..", name)) // pathFromRoot only matches valid glob patterns
					found = len(matches) > 0
				} else if sourceFileName.MatchString(name) {
					found = slices.ContainsFunc(sources, func(f repoFile) bool { return strings.HasSuffix(f.path, "/"+name) })
				}
				if !found {
					t.Errorf("%s names %s, which does not exist", page.path, name)
				}
			}
		}
	}
}

func expandBraces(text string) []string {
	before, rest, _ := strings.Cut(text, "{")
	choices, after, closed := strings.Cut(rest, "}")
	if !closed || strings.ContainsAny(text, `" `) { // a text with quotes or spaces is JSON or a command, not a path
		return []string{text}
	}
	var all []string
	for choice := range strings.SplitSeq(choices, ",") {
		all = append(all, expandBraces(before+choice+after)...)
	}
	return all
}

func TestPagesReferencedInCodeExist(t *testing.T) {
	pageReference := search.Compile(t, `docs/([\w/-]+\.md)`, `/usr/share/doc/headgate/([\w/-]+\.md)`)
	for _, f := range readMatchingFiles(t, func(name string) bool { return !isMarkdown(name) }) {
		for _, m := range pageReference.FindAll(f.text) {
			if !existsInRepo("docs/" + m[1]) {
				t.Errorf("%s names %s, which does not exist", f.path, m[0])
			}
		}
	}
}

func fencedCodeBlocks(text string) []string {
	parts := strings.Split(text, "\n```")
	var inside []string
	for i := 1; i < len(parts); i += 2 {
		_, body, _ := strings.Cut(parts[i], "\n") // drop the rest of the opening line, such as "sh"
		inside = append(inside, body)
	}
	return inside
}

func stripCodeBlocks(text string) string {
	parts := strings.Split(text, "\n```")
	var outside []string
	for i := 0; i < len(parts); i += 2 {
		outside = append(outside, parts[i])
	}
	return strings.Join(outside, "\n")
}

func TestCodeBlockParsing(t *testing.T) {
	text := "a\n```sh\nmake run\n```\nb\n```\nx\ny\n```\n"
	if got, want := fencedCodeBlocks(text), []string{"make run", "x\ny"}; !slices.Equal(got, want) {
		t.Errorf("code blocks: got %q, want %q", got, want)
	}
	if got, want := stripCodeBlocks(text), "a\n\nb\n\n"; got != want {
		t.Errorf("text without code blocks: got %q, want %q", got, want)
	}
}
