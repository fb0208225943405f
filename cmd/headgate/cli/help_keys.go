package cli

import (
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"sigs.k8s.io/yaml"

	"headgate/cmd/headgate/text/terminal"
	"headgate/config"
)

func printKeyHelp(cmd *cobra.Command, name string) error {
	markdownLink := regexp.MustCompile(`\[([^\]]+)\]\([^)]+\)`)
	page := terminal.Page{LabelWidth: 10}
	for _, key := range config.Keys() {
		isInSection := strings.HasPrefix(strings.ToLower(key.Name)+".", strings.ToLower(name)+".")
		if !isInSection && !strings.EqualFold(config.FormerName(key.Name), name) {
			continue
		}
		if page.Text.Len() > 0 {
			page.AddBlankLine()
		}
		page.AddLine(key.Name, "")
		page.AddLine("  meaning", "%s", markdownLink.ReplaceAllString(key.Description(), "$1"))
		page.AddLine("  values", "%s", key.Values)
		page.AddLine("  default", "%s", DefaultOf(key.Name))
		if key.Example != "" {
			page.AddLine("  example", "%s", key.Example)
		}
		page.AddLine("  apply by", "%s", key.Change)
	}
	if page.Text.Len() == 0 {
		topics := append(subcommandNames(cmd.Root()), keysAndSections()...)
		return UsageError(fmt.Errorf("there is no command or key %q; %s", name, suggestOr(name, topics, "headgate help")))
	}
	return Failed(page.Print(screenOf(cmd.OutOrStdout())))
}

func keysAndSections() (names []string) {
	for _, key := range config.Keys() {
		parts := strings.Split(key.Name, ".")
		for i := range parts {
			names = append(names, strings.Join(parts[:i+1], "."))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// DefaultOf returns the default of a key as YAML.
func DefaultOf(key string) string {
	if key == config.GuardLoosePathsKey { // neither true nor false means the same as leaving it out
		return "unset"
	}
	value := reflect.ValueOf(config.Default().Value(key))
	if value.Kind() == reflect.Slice && value.Len() == 0 {
		return "[]"
	}
	text, err := yaml.Marshal(value.Interface())
	if err != nil { // cannot happen: every field of Config can be marshalled
		panic(err)
	}
	if value.Kind() == reflect.Slice {
		return "[" + strings.Join(listItems(string(text)), ", ") + "]"
	}
	return strings.TrimSpace(string(text))
}

func listItems(text string) []string {
	var items []string
	for line := range strings.Lines(text) {
		items = append(items, strings.TrimSpace(strings.TrimPrefix(line, "-")))
	}
	return items
}
