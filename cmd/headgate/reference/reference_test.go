package reference

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"headgate/api/admin"
	"headgate/cmd/headgate/cli"
	"headgate/config"
	"headgate/gateway/annotations"
	"headgate/gateway/filter/all"
)

// The real tree is in package main, which cannot be imported.
func newCommandTree() *cobra.Command {
	root := &cobra.Command{Use: "headgate", Long: "What it is."}
	run := &cobra.Command{Use: "run", Short: "Run it", Long: "It runs.", Example: "  headgate run", Run: func(*cobra.Command, []string) {}}
	run.Flags().String("config", "", "configuration `file`")
	hidden := &cobra.Command{Use: "dev", Short: "secret", Hidden: true, Run: func(*cobra.Command, []string) {}}
	root.AddCommand(run, hidden)
	return root
}

func TestPagesListEveryKeyAnnotationMetricAndCommand(t *testing.T) {
	pages := Pages(newCommandTree())
	for _, k := range config.Keys() {
		if !strings.Contains(pages["configuration.md"], "| `"+k.Name+"` |") {
			t.Errorf("configuration.md lacks %s", k.Name)
		}
	}
	for _, a := range slices.Concat(all.Annotations(), annotations.ServiceAnnotations()) {
		if !strings.Contains(pages["annotations.md"], "| `"+a.Name+"` |") {
			t.Errorf("annotations.md lacks %s", a.Name)
		}
	}
	for _, m := range admin.MetricDocs() {
		if !strings.Contains(pages["metrics.md"], "| `"+m.Name+"` |") {
			t.Errorf("metrics.md lacks %s", m.Name)
		}
	}
	cli := pages["cli.md"]
	for _, want := range []string{"## headgate run\n", "```sh\nheadgate run\n```", "--config file", "It runs."} {
		if !strings.Contains(cli, want) {
			t.Errorf("cli.md lacks %q", want)
		}
	}
	if strings.Contains(cli, "secret") {
		t.Error("cli.md shows a hidden command")
	}
}

// The commands a and b have the same help text for --config. So the page describes that flag once, and the sections of a and b only refer
// to it as `--config`. The command run has a different help text for the flag, so it keeps its own description.
func TestCommonFlagsAreDescribedOnce(t *testing.T) {
	root := newCommandTree()
	for name := range strings.FieldsSeq("a b") {
		cmd := &cobra.Command{Use: name, Run: func(*cobra.Command, []string) {}}
		cmd.Flags().String("config", "", "the usual meaning")
		root.AddCommand(cmd)
	}
	cli := renderCLIPage(root)
	for text, want := range map[string]int{
		"the usual meaning":  1, // in the list of common flags
		"`--config`":         2, // in the sections of a and b
		"configuration file": 1, // in the section of run
	} {
		if got := strings.Count(cli, text); got != want {
			t.Errorf("%q appears %d times, want %d:\n%s", text, got, want, cli)
		}
	}
}

func TestCommonExitCodesAreLeftOut(t *testing.T) {
	for help, want := range map[string]string{
		"It runs.\n\nExit codes:\n  0  done\n  3  invalid usage": "It runs.",
		"Exit codes:\n  0  done\n  3  invalid usage, or no file": "Exit codes:\n  3  invalid usage, or no file",
	} {
		if got := withoutCommonExitCodes(help); got != want {
			t.Errorf("%q became %q, want %q", help, got, want)
		}
	}
}

func TestKeysStandUnderTheHeadingOfTheirSection(t *testing.T) {
	page := renderConfigurationPage()
	for key, heading := range map[string]string{"stateDir": "Top-level keys", "acme.email": "acme", "metrics.remote.listen": "metrics"} {
		_, section, _ := strings.Cut(page, "\n## "+heading+"\n")
		section, _, _ = strings.Cut(section, "\n## ")
		if !strings.Contains(section, "| `"+key+"` |") {
			t.Errorf("the section %q lacks %s", heading, key)
		}
	}
}

func TestPagesNameNoTestsReleasesOrInternalPages(t *testing.T) {
	unwanted := regexp.MustCompile(`\bTest[A-Z]\w+|[Rr]elease 0\.\d|(design|internals)/`)
	for name, page := range Pages(newCommandTree()) {
		if found := unwanted.FindString(page); found != "" {
			t.Errorf("%s contains %q", name, found)
		}
	}
}

func TestDefaults(t *testing.T) {
	for key, want := range map[string]string{
		"proxy.stateMemory": "32MiB", "hsts.maxAge": "31536000s", "kubeconfig": `""`, "manifests": "[]",
		"controllerNames": "[headgate.io/ingress]", "sslRedirect": "true", "publish.httpsPort": "443",
		"listeners.http": "[0.0.0.0:80, '[::]:80']",
	} {
		if got := cli.DefaultOf(key); got != want {
			t.Errorf("default of %s: %s, want %s", key, got, want)
		}
	}
}

// Some annotations document their default as "the setting NAME (VALUE)". VALUE must be the real default of that configuration key.
func TestDefaultsOfAnnotations(t *testing.T) {
	setting := regexp.MustCompile(`the setting ([A-Za-z.]+) \(([^)]*)\)`)
	equivalentSpelling := map[string]string{"on": "true", "0": "0s"} // from an annotation's spelling to the configuration's
	checked := 0
	for _, a := range slices.Concat(all.Annotations(), annotations.ServiceAnnotations()) {
		for _, found := range setting.FindAllStringSubmatch(a.Default, -1) {
			key, want := found[1], found[2]
			if got := cli.DefaultOf(key); got != want && got != equivalentSpelling[want] {
				t.Errorf("%s says that %s is %s by default; it is %s", a.Name, key, want, got)
			}
			checked++
		}
	}
	if checked < 10 {
		t.Errorf("only %d annotations name a setting", checked)
	}
}

func TestTableRowsHaveAsManyCellsAsTheHeader(t *testing.T) {
	for name, page := range Pages(newCommandTree()) {
		columns := 0
		for i, line := range strings.Split(page, "\n") {
			if !strings.HasPrefix(line, "|") {
				columns = 0
				continue
			}
			n := strings.Count(strings.ReplaceAll(line, `\|`, ""), "|") // an escaped bar does not separate cells
			if columns == 0 {
				columns = n // the first row of a table is its header
			}
			if n != columns {
				t.Errorf("%s:%d: %d bars, want %d: %s", name, i+1, n, columns, line)
			}
		}
	}
}

// `make generate` must not change a page whose sources are unchanged.
func TestSamePagesEachTime(t *testing.T) {
	first, second := Pages(newCommandTree()), Pages(newCommandTree())
	for name := range first {
		if first[name] != second[name] {
			t.Errorf("%s differs from one run to the next", name)
		}
	}
}
