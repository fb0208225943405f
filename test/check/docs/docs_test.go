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

	"headgate/config"
	"headgate/gateway/filter/all"
	"headgate/test/kit/markdown"
	"headgate/test/kit/product"
	"headgate/test/kit/search"
)

var binary string

func TestMain(m *testing.M) { product.Main(m, &binary) }

// page is a Markdown file. Its path is relative to the repository root.
type page struct{ path, text string }

func readPages(t *testing.T) []page {
	t.Helper()
	product.DependOnSources(t, "docs", "ansible")
	root := os.DirFS("../../..")
	paths := []string{"README.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md", "ansible/README.md"}
	err := fs.WalkDir(root, "docs", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() && strings.HasSuffix(name, ".md") {
			paths = append(paths, name)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	var all []page
	for _, name := range paths {
		text, err := fs.ReadFile(root, name)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, page{name, string(text)})
	}
	return all
}

func TestSplitSeparatesCodeBlocksFromProse(t *testing.T) {
	// The page has the prose "a", an sh block that opens in line 2, the prose "b", and the list item "c". That item contains an indented yaml
	// block, which opens in line 7. Split must remove the block's indentation.
	blocks, prose := markdown.Split("a\n```sh\nx\n```\nb\n- c\n  ```yaml\n  k: v\n    w: z\n  ```\n")
	want := []markdown.Block{{Language: "sh", Text: "x\n", Line: 2}, {Language: "yaml", Text: "k: v\n  w: z\n", Line: 7}}
	if !slices.Equal(blocks, want) || prose != "a\nb\n- c\n\n" {
		t.Errorf("got the blocks %+v and the prose %q", blocks, prose)
	}
}

var (
	inlineCode = regexp.MustCompile("`([^`\n]+)`")
	// headgateCall matches an invocation of headgate and captures its arguments. The invocation may start the line, or follow a shell
	// operator, a prompt, "ssh HOST" or "-exec".
	headgateCall = regexp.MustCompile(`(?:^|[|;&(=]\s*|\$ |\bssh \S+ '?|-exec )(?:/usr/bin/|bin/)?headgate((?:\s+[^|;&)<>#]+)?)`)
)

func findHeadgateCalls(line string) [][]string {
	var all [][]string
	for _, found := range headgateCall.FindAllStringSubmatch(strings.TrimSpace(line), -1) {
		if words := splitShellWords(found[1]); len(words) > 0 {
			all = append(all, words)
		}
	}
	return all
}

var shellWord = regexp.MustCompile(`'[^']*'|"[^"]*"|[^\s'"]+`)

// splitShellWords splits text at spaces. A quoted string counts as one word, and loses its quotes.
func splitShellWords(text string) []string {
	var words []string
	for _, w := range shellWord.FindAllString(text, -1) {
		words = append(words, strings.Trim(w, `'"`))
	}
	return words
}

func TestFindHeadgateCalls(t *testing.T) {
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
		if got := fmt.Sprint(findHeadgateCalls(line)); got != want {
			t.Errorf("%s: %s, want %s", line, got, want)
		}
	}
}

func TestEveryCommandExistsWithItsFlags(t *testing.T) {
	validator := &commandValidator{t: t, help: map[string]string{}}
	count := 0
	for _, p := range readPages(t) {
		if strings.HasPrefix(p.text, "<!-- Generated") {
			continue // generated from the code, so it cannot be outdated
		}
		blocks, prose := markdown.Split(p.text)
		var lines []string
		for _, b := range blocks {
			if b.Language == "sh" || b.Language == "console" {
				joined := strings.ReplaceAll(b.Text, "\\\n", " ")
				lines = append(lines, strings.Split(joined, "\n")...)
			}
		}
		for _, s := range inlineCode.FindAllStringSubmatch(prose, -1) {
			lines = append(lines, s[1])
		}
		for _, line := range lines {
			for _, words := range findHeadgateCalls(line) {
				count++
				if err := validator.validate(words); err != nil {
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
type commandValidator struct {
	t    *testing.T
	help map[string]string // cached help texts, by command, such as "vip status"
}

func (c *commandValidator) helpFor(words []string) string {
	command := strings.Join(words, " ")
	if text, cached := c.help[command]; cached {
		return text
	}
	out, err := exec.CommandContext(c.t.Context(), binary, append(slices.Clone(words), "--help")...).CombinedOutput()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		c.t.Fatal(err)
	}
	text := string(out)
	// For an unknown subcommand, the binary prints the parent's help. The command therefore exists only if the text lists it as an alias,
	// or has a usage line for it. In a usage line, the command is followed by "[flags]", by nothing, or by an upper-case ARGUMENT.
	isAlias := regexp.MustCompile(`\nAliases:\n.*, ` + regexp.QuoteMeta(command) + `\n`).MatchString(text)
	hasUsageLine := regexp.MustCompile(`\n  headgate ` + regexp.QuoteMeta(command) + `( \[|\n| [A-Z])`).MatchString(text)
	exists := isAlias || hasUsageLine
	if err != nil || !exists {
		text = ""
	}
	c.help[command] = text
	return text
}

func (c *commandValidator) validate(words []string) error {
	if words[0] == "help" || strings.HasPrefix(words[0], "-") {
		return nil
	}
	commandPath := words[:1]
	helpText := c.helpFor(commandPath)
	if helpText == "" {
		return fmt.Errorf("there is no command %q", words[0])
	}
	for _, next := range words[1:] {
		// A command that has subcommands takes no positional arguments, so its next word must be a subcommand or a flag.
		if !strings.Contains(helpText, "\nAvailable Commands:") || strings.HasPrefix(next, "-") {
			break
		}
		commandPath = append(slices.Clone(commandPath), next)
		helpText = c.helpFor(commandPath)
		if helpText == "" {
			return fmt.Errorf("there is no command %q", strings.Join(commandPath, " "))
		}
	}
	for _, word := range words[len(commandPath):] {
		name, _, _ := strings.Cut(word, "=")
		isFlag := strings.HasPrefix(name, "-") && name != "-"
		if isFlag && !helpListsFlag(helpText, name) {
			return fmt.Errorf("%s has no flag %s", strings.Join(commandPath, " "), name)
		}
	}
	return nil
}

func helpListsFlag(help, name string) bool {
	return regexp.MustCompile(`(?m)^ +(-\w, )?`+regexp.QuoteMeta(name)+`\b`).MatchString(help) ||
		regexp.MustCompile(`(?m)^ +`+regexp.QuoteMeta(name)+`, --`).MatchString(help)
}

func TestMistakesInCommandsAreFound(t *testing.T) {
	product.DependOnSources(t)
	validator := &commandValidator{t: t, help: map[string]string{}}
	for words, valid := range map[string]bool{
		"status": true, "vip status --watch": true, "vip move 192.0.2.10 edge2": true, "certs -o json": true,
		"explain -X POST http://x/": true,

		"stat": false, "vip jump": false, "status --colour": false, "drain -x": false, "gossip rotate": false,
	} {
		if err := validator.validate(strings.Fields(words)); (err == nil) != valid {
			t.Errorf("%s: %v", words, err)
		}
	}
}

// A YAML block counts as a configuration if its first line is a comment that mentions headgate.yaml.
func TestEveryConfigurationIsAccepted(t *testing.T) {
	count := 0
	for _, p := range readPages(t) {
		blocks, _ := markdown.Split(p.text)
		for _, b := range blocks {
			firstLine, _, _ := strings.Cut(b.Text, "\n")
			isConfiguration := b.Language == "yaml" && strings.HasPrefix(firstLine, "#") && strings.Contains(firstLine, "headgate.yaml")
			if !isConfiguration {
				continue
			}
			count++
			// These pages change a running host, which would lose its cluster and its VIPs if the reader saved the block as the whole file.
			changesRunningHost := strings.HasPrefix(p.path, "docs/applications/") || strings.HasPrefix(p.path, "docs/operations/")
			if changesRunningHost && !strings.HasPrefix(firstLine, "# Add to ") {
				t.Errorf("%s:%d: begin the block with '# Add to /etc/headgate/headgate.yaml'", p.path, b.Line)
			}
			if out, err := validateConfig(t, b.Text); err != nil {
				t.Errorf("%s:%d: %v\n%s", p.path, b.Line, err, out)
			}
		}
	}
	if count < 5 {
		t.Errorf("only %d configurations were found: is the pattern still right?", count)
	}
	// Check that validateConfig can fail at all. The correct spelling of this key is "kubeconfig".
	if _, err := validateConfig(t, "# headgate.yaml\nkubeConfig: /x\n"); err == nil {
		t.Error("a mistake was accepted")
	}
}

// validateConfig has the binary load a configuration, and returns its output. It runs "headgate rbac", because that command needs
// nothing but the configuration.
func validateConfig(t *testing.T, text string) (string, error) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "headgate.yaml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	out, err := exec.CommandContext(context.WithoutCancel(t.Context()), binary, "rbac", "--config", file).CombinedOutput()
	return string(out), err
}

var heading = regexp.MustCompile(`(?m)^#+ +(.+?) *$`)

func TestLinksLeadToPagesAndHeadings(t *testing.T) {
	link := search.Compile(t, `\]\(([^)\s]+)\)`)
	textByPath := map[string]string{}
	for _, p := range readPages(t) {
		textByPath[p.path] = p.text
	}
	for name, text := range textByPath {
		_, prose := markdown.Split(text)
		for _, m := range link.FindAll(prose) {
			target, anchor, _ := strings.Cut(m[1], "#")
			if strings.Contains(target, "://") || strings.HasPrefix(target, "mailto:") {
				continue
			}
			targetPath := name // a link such as "#heading" has no target, and points into its own page
			if target != "" {
				targetPath = path.Join(path.Dir(name), target)
			}
			if _, err := os.Stat(filepath.Join("../../..", filepath.FromSlash(targetPath))); err != nil {
				t.Errorf("%s: the link to %s leads nowhere", name, m[1])
				continue
			}
			targetText, isPage := textByPath[targetPath]
			if isPage && anchor != "" && !slices.Contains(headingAnchors(targetText), anchor) {
				t.Errorf("%s: %s has no heading #%s", name, targetPath, anchor)
			}
		}
	}
}

func headingAnchors(text string) []string {
	_, prose := markdown.Split(text)
	var list []string
	for _, m := range heading.FindAllStringSubmatch(prose, -1) {
		list = append(list, markdown.Anchor(m[1]))
	}
	return list
}

func TestAnchors(t *testing.T) {
	if got := headingAnchors("# What `it` does, here\n## 2. The same\n"); !slices.Equal(got, []string{"what-it-does-here", "2-the-same"}) {
		t.Errorf("%q", got)
	}
}

// Each page must be linked from the README.md in its folder. If the folder has none, or the page is that README, the link must be in
// docs/README.md.
func TestAnIndexListsEveryPage(t *testing.T) {
	textByPath := map[string]string{}
	for _, p := range readPages(t) {
		textByPath[p.path] = p.text
	}
	for name := range textByPath {
		if !strings.HasPrefix(name, "docs/") || name == "docs/README.md" {
			continue
		}
		index := path.Join(path.Dir(name), "README.md")
		if textByPath[index] == "" || index == name {
			index = "docs/README.md"
		}
		relative := strings.TrimPrefix(name, path.Dir(index)+"/")
		if !strings.Contains(textByPath[index], "("+relative+")") {
			t.Errorf("%s does not name %s", index, name)
		}
	}
}

func TestAlertsAndGrafanaUseMetricsThatExist(t *testing.T) {
	product.DependOnSources(t, "docs")
	read := func(name string) string {
		text, err := fs.ReadFile(os.DirFS("../../../docs"), name)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	reference := read("reference/metrics.md")
	for _, name := range []string{"operations/alerts.yaml", "operations/grafana.json"} {
		for _, match := range search.Compile(t, `[^:](headgate_\w+)`).FindAll(read(name)) { // Only recording rules have a colon.
			metric := match[1]
			// A metric has a row in the reference's table. A histogram is listed there without the suffix "_bucket".
			if !strings.Contains(reference, "| `"+strings.TrimSuffix(metric, "_bucket")+"` |") {
				t.Errorf("%s: there is no metric %s", name, metric)
			}
		}
	}
}

// Prose may shorten a name, but a line that is copied from a code block must work.
func TestCodeBlocksHaveNestedKeysAndPrefixedAnnotations(t *testing.T) {
	key := regexp.MustCompile(`(?m)^\s*([\w.-]+): `)
	annotations := all.NewReader("")
	for _, p := range readPages(t) {
		blocks, _ := markdown.Split(p.text)
		for _, b := range blocks {
			for _, match := range key.FindAllStringSubmatch(b.Text, -1) {
				name := match[1]
				isDottedKey := strings.Contains(name, ".") && slices.ContainsFunc(config.Keys(), func(k config.Key) bool { return k.Name == name })
				// Some annotations have names such as "affinity", and the report of migrate has indented lines about annotations.
				isBareAnnotation := strings.Contains(name, "-") && annotations.Knows(name) && (b.Language == "yaml" || match[0][0] != ' ')
				if isDottedKey || isBareAnnotation {
					t.Errorf("%s:%d: write %s as a file must have it", p.path, b.Line, name)
				}
			}
		}
	}
}
