// Package docs checks the documentation against the product:
//   - Every headgate command and flag that a page shows exists.
//   - The binary accepts every example of headgate.yaml.
//   - Every link points to an existing page and heading, and an index lists every page.
//   - The alert rules and the Grafana dashboard use only metrics that exist.
package docs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"headgate/test/kit/markdown"
	"headgate/test/kit/product"
)

var binary string // the path of the headgate executable; set by TestMain

func TestMain(m *testing.M) { product.Main(m, &binary) }

// page is a Markdown file. Its path is relative to the repository root.
type page struct{ path, text string }

// readPages returns all pages in docs/, the main README, the contribution guide and the README of the Ansible collection.
func pages(t *testing.T) []page {
	t.Helper()
	product.LookAt(t, "docs", "ansible") // makes Go's test cache depend on these folders
	root := os.DirFS("../../..")
	list := []string{"README.md", "CONTRIBUTING.md", "ansible/README.md"}
	err := fs.WalkDir(root, "docs", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() && strings.HasSuffix(name, ".md") {
			list = append(list, name)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	var all []page
	for _, name := range list {
		text, err := fs.ReadFile(root, name)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, page{name, string(text)})
	}
	return all
}

func TestSplit(t *testing.T) {
	blocks, rest := markdown.Split("a\n```sh\nx\n```\nb\n- c\n  ```yaml\n  k: v\n    w: z\n  ```\n")
	want := []markdown.Block{{Language: "sh", Text: "x\n", Line: 2}, {Language: "yaml", Text: "k: v\n  w: z\n", Line: 7}}
	if !slices.Equal(blocks, want) || rest != "a\nb\n- c\n\n" {
		t.Errorf("got the blocks %+v and the prose %q", blocks, rest)
	}
}

var (
	span = regexp.MustCompile("`([^`\n]+)`")
	// headgateCall matches an invocation of headgate and captures its arguments. The invocation may start the line, or follow a shell
	// operator, a prompt, "ssh HOST" or "-exec".
	call = regexp.MustCompile(`(?:^|[|;&(=]\s*|\$ |\bssh \S+ '?|-exec )(?:/usr/bin/|bin/)?headgate((?:\s+[^|;&)<>#]+)?)`)
)

// findHeadgateCalls returns the arguments of each invocation of headgate in a shell command line.
func calls(line string) [][]string {
	var all [][]string
	for _, found := range call.FindAllStringSubmatch(strings.TrimSpace(line), -1) {
		if words := shellWords(found[1]); len(words) > 0 {
			all = append(all, words)
		}
	}
	return all
}

var token = regexp.MustCompile(`'[^']*'|"[^"]*"|[^\s'"]+`)

// splitShellWords splits text at spaces. A quoted string counts as one word, and loses its quotes.
func shellWords(text string) []string {
	var words []string
	for _, w := range token.FindAllString(text, -1) {
		words = append(words, strings.Trim(w, `'"`))
	}
	return words
}

func TestCalls(t *testing.T) {
	for line, want := range map[string]string{
		"headgate rbac | kubectl apply -f -":                         "[[rbac]]",
		"headgate drain && systemctl restart x && headgate undrain":  "[[drain] [undrain]]",
		"headgate explain http://x/ -H 'Host: a b' -X POST":          "[[explain http://x/ -H Host: a b -X POST]]",
		"bin/headgate check   # looks":                               "[[check]]",
		"ssh edge1 headgate join --show | ssh edge2 headgate join -": "[[join --show] [join -]]",
		"systemctl restart headgate":                                 "[]",
		"apt purge headgate":                                         "[]",
		"headgate":                                                   "[]",
	} {
		if got := fmt.Sprint(calls(line)); got != want {
			t.Errorf("%s: %s, want %s", line, got, want)
		}
	}
}

// Commands are collected from shell code blocks and from inline code.
func TestEveryCommandExistsWithItsFlags(t *testing.T) {
	known := &commands{t: t, help: map[string]string{}}
	count := 0
	for _, p := range pages(t) {
		if strings.HasPrefix(p.text, "<!-- Generated") {
			continue // generated from the code, so it cannot be outdated
		}
		blocks, rest := markdown.Split(p.text)
		var lines []string
		for _, b := range blocks {
			if b.Language == "sh" || b.Language == "console" {
				lines = append(lines, strings.Split(strings.ReplaceAll(b.Text, "\\\n", " "), "\n")...)
			}
		}
		for _, s := range span.FindAllStringSubmatch(rest, -1) {
			lines = append(lines, s[1])
		}
		for _, line := range lines {
			for _, words := range calls(line) {
				count++
				if err := known.check(words); err != nil {
					t.Errorf("%s: %q: %v", p.path, line, err)
				}
			}
		}
	}
	if count < 50 {
		t.Errorf("only %d commands were found: is the pattern still right?", count)
	}
}

// commandValidator checks command lines against the output of the binary's --help.
type commands struct {
	t    *testing.T
	help map[string]string // cached help texts, by command, such as "vip status"
}

// helpFor returns the help text of a command, or "" if the command does not exist.
func (c *commands) of(words []string) string {
	key := strings.Join(words, " ")
	if text, asked := c.help[key]; asked {
		return text
	}
	out, err := exec.CommandContext(c.t.Context(), binary, append(slices.Clone(words), "--help")...).CombinedOutput() //nolint:gosec // the binary under test
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		c.t.Fatal(err)
	}
	text := string(out)
	// For an unknown subcommand, the binary prints the parent's help. The command therefore exists only if the text lists it as an alias,
	// or has a usage line for it. In a usage line, the command is followed by "[flags]", by nothing, or by an upper-case ARGUMENT.
	alias := regexp.MustCompile(`\nAliases:\n.*, ` + regexp.QuoteMeta(key) + `\n`).MatchString(text)
	if err != nil || !alias && !strings.Contains(text, "\n  headgate "+key+" [") && !strings.Contains(text, "\n  headgate "+key+"\n") &&
		!regexp.MustCompile(`\n  headgate `+regexp.QuoteMeta(key)+` [A-Z]`).MatchString(text) {
		text = ""
	}
	c.help[key] = text
	return text
}

// validate returns an error if the arguments name an unknown command, or a flag that the command's help does not list.
func (c *commands) check(words []string) error {
	if words[0] == "help" || strings.HasPrefix(words[0], "-") {
		return nil
	}
	path := words[:1]
	text := c.of(path)
	if text == "" {
		return fmt.Errorf("there is no command %q", words[0])
	}
	for _, next := range words[1:] {
		// A command that has subcommands takes no positional arguments, so its next word must be a subcommand or a flag.
		if !strings.Contains(text, "\nAvailable Commands:") || strings.HasPrefix(next, "-") {
			break
		}
		path = append(slices.Clone(path), next)
		if text = c.of(path); text == "" {
			return fmt.Errorf("there is no command %q", strings.Join(path, " "))
		}
	}
	for _, word := range words[len(path):] {
		if name, _, _ := strings.Cut(word, "="); strings.HasPrefix(name, "-") && name != "-" && !flagIn(text, name) {
			return fmt.Errorf("%s has no flag %s", strings.Join(path, " "), name)
		}
	}
	return nil
}

// helpListsFlag reports whether a help text lists the flag, in its long form ("--output") or its short form ("-o").
func flagIn(help, name string) bool {
	return regexp.MustCompile(`(?m)^ +(-\w, )?`+regexp.QuoteMeta(name)+`\b`).MatchString(help) ||
		regexp.MustCompile(`(?m)^ +`+regexp.QuoteMeta(name)+`, --`).MatchString(help)
}

func TestMistakesInCommandsAreFound(t *testing.T) {
	product.LookAt(t) // makes Go's test cache depend on the product's sources
	known := &commands{t: t, help: map[string]string{}}
	for words, good := range map[string]bool{
		"status": true, "vip status --watch": true, "vip move 192.0.2.10 edge2": true, "peers shop/web -o json": true, "explain -X POST http://x/": true,
		"stat": false, "vip jump": false, "status --colour": false, "drain -x": false, "gossip rotate": false,
	} {
		if err := known.check(strings.Fields(words)); (err == nil) != good {
			t.Errorf("%s: %v", words, err)
		}
	}
}

// A YAML block counts as a configuration if its first line is a comment that mentions headgate.yaml.
func TestEveryConfigurationIsAccepted(t *testing.T) {
	count := 0
	for _, p := range pages(t) {
		blocks, _ := markdown.Split(p.text)
		for _, b := range blocks {
			first, _, _ := strings.Cut(b.Text, "\n")
			if b.Language != "yaml" || !strings.HasPrefix(first, "#") || !strings.Contains(first, "headgate.yaml") {
				continue
			}
			count++
			if out, err := accept(t, b.Text); err != nil {
				t.Errorf("%s:%d: %v\n%s", p.path, b.Line, err, out)
			}
		}
	}
	if count < 5 {
		t.Errorf("only %d configurations were found: is the pattern still right?", count)
	}
	if _, err := accept(t, "# headgate.yaml\nkubeConfig: /x\n"); err == nil {
		t.Error("a mistake was accepted")
	}
}

// validateConfig has the binary load a configuration, and returns its output. It runs "headgate rbac", because that command needs
// nothing but the configuration.
func accept(t *testing.T, text string) (string, error) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "headgate.yaml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	out, err := exec.CommandContext(context.WithoutCancel(t.Context()), binary, "rbac", "--config", file).CombinedOutput() //nolint:gosec // the binary under test
	return string(out), err
}

var (
	link    = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	heading = regexp.MustCompile(`(?m)^#+ +(.+?) *$`)
)

func TestLinksLeadToPagesAndHeadings(t *testing.T) {
	all := map[string]string{}
	for _, p := range pages(t) {
		all[p.path] = p.text
	}
	for name, text := range all {
		_, rest := markdown.Split(text)
		for _, m := range link.FindAllStringSubmatch(rest, -1) {
			target, anchor, _ := strings.Cut(m[1], "#")
			if strings.Contains(target, "://") || strings.HasPrefix(target, "mailto:") {
				continue
			}
			to := name
			if target != "" {
				to = path.Join(path.Dir(name), target)
			}
			if _, err := os.Stat(filepath.Join("../../..", filepath.FromSlash(to))); err != nil {
				t.Errorf("%s: the link to %s leads nowhere", name, m[1])
			} else if there, isPage := all[to]; isPage && anchor != "" && !slices.Contains(anchors(there), anchor) {
				t.Errorf("%s: %s has no heading #%s", name, to, anchor)
			}
		}
	}
}

func anchors(text string) []string {
	_, rest := markdown.Split(text)
	var list []string
	for _, m := range heading.FindAllStringSubmatch(rest, -1) {
		list = append(list, markdown.Anchor(m[1]))
	}
	return list
}

func TestAnchors(t *testing.T) {
	if got := anchors("# What `it` does, here\n## 2. The same\n"); !slices.Equal(got, []string{"what-it-does-here", "2-the-same"}) {
		t.Errorf("%q", got)
	}
}

// Each page must be linked from the README.md in its folder. If the folder has none, or the page is that README, the link must be in
// docs/README.md.
func TestAnIndexListsEveryPage(t *testing.T) {
	all := map[string]string{}
	for _, p := range pages(t) {
		all[p.path] = p.text
	}
	for name := range all {
		if !strings.HasPrefix(name, "docs/") || name == "docs/README.md" {
			continue
		}
		index := path.Join(path.Dir(name), "README.md")
		if all[index] == "" || index == name {
			index = "docs/README.md"
		}
		if !strings.Contains(all[index], "("+strings.TrimPrefix(name, path.Dir(index)+"/")+")") {
			t.Errorf("%s does not name %s", index, name)
		}
	}
}

func TestAlertsAndGrafanaUseMetricsThatExist(t *testing.T) {
	product.LookAt(t, "docs")
	read := func(name string) string {
		text, err := fs.ReadFile(os.DirFS("../../../docs"), name)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	reference := read("reference/metrics.md")
	for _, name := range []string{"operations/alerts.yaml", "operations/grafana.json"} {
		for _, metric := range regexp.MustCompile(`headgate_\w+`).FindAllString(read(name), -1) {
			if !strings.Contains(reference, "| `"+strings.TrimSuffix(metric, "_bucket")+"` |") {
				t.Errorf("%s: there is no metric %s", name, metric)
			}
		}
	}
}
