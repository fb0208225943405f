package cli

import (
	"net"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"headgate/config"
	"headgate/ops/clustersetup"
)

// Lister returns the possible values of an argument, and may leave out those that do not begin with the typed text. It returns none after
// an error, which a shell could not show.
type Lister func(cmd *cobra.Command, typed string) []string

// CompleteArgs completes each positional argument with the lister at the same position.
func CompleteArgs(listers ...Lister) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
		if len(args) >= len(listers) {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return withPrefix(listers[len(args)](cmd, typed), typed), cobra.ShellCompDirectiveNoFileComp
	}
}

// CompleteFlag makes the shell offer fixed values for a flag that cmd already has.
func CompleteFlag(cmd *cobra.Command, flag string, values ...string) {
	registerCompletion(cmd, flag, cobra.FixedCompletions(values, cobra.ShellCompDirectiveNoFileComp))
}

func registerCompletion(cmd *cobra.Command, flag string, complete cobra.CompletionFunc) {
	if err := cmd.RegisterFlagCompletionFunc(flag, complete); err != nil {
		panic(err)
	}
}

func withPrefix(values []string, typed string) []string {
	values = slices.DeleteFunc(values, func(value string) bool { return value == "" || !strings.HasPrefix(value, typed) })
	slices.Sort(values)
	return slices.Compact(values)
}

func limitFileCompletion(cmd *cobra.Command) {
	takesFiles := strings.Contains(cmd.Use, "FILE") || strings.Contains(cmd.Use, "PATH")
	if !takesFiles && cmd.ValidArgsFunction == nil && cmd.ValidArgs == nil {
		cmd.ValidArgsFunction = cobra.NoFileCompletions
	}
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		placeholder, _ := pflag.UnquoteUsage(f)
		_, isRegistered := cmd.GetFlagCompletionFunc(f.Name)
		switch {
		case isRegistered || slices.Contains([]string{"file", "folder", "path"}, placeholder):
		case f.Name == "interface":
			registerCompletion(cmd, f.Name, completeInterface)
		case f.Name == "set":
			registerCompletion(cmd, f.Name, completeSetting)
		default:
			registerCompletion(cmd, f.Name, cobra.NoFileCompletions)
		}
	})
}

func completeSetting(_ *cobra.Command, _ []string, typed string) (offers []string, _ cobra.ShellCompDirective) {
	if name, _, hasValue := strings.Cut(typed, "="); hasValue {
		for _, value := range choicesOf(name) {
			offers = append(offers, name+"="+value)
		}
		return withPrefix(offers, typed), cobra.ShellCompDirectiveNoFileComp
	}
	for _, key := range config.Keys() {
		offers = append(offers, key.Name+"=")
	}
	return withPrefix(offers, typed), cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveNoSpace
}

func choicesOf(name string) []string {
	for _, key := range config.Keys() {
		if key.Name == name {
			return key.Choices()
		}
	}
	return nil
}

func completeContexts(cmd *cobra.Command, _ []string, typed string) ([]string, cobra.ShellCompDirective) {
	return withPrefix(clustersetup.ContextNames(cmd.Flag("kubeconfig").Value.String()), typed), cobra.ShellCompDirectiveNoFileComp
}

func completeInterface(*cobra.Command, []string, string) (names []string, _ cobra.ShellCompDirective) {
	interfaces, _ := net.Interfaces() // A shell could not show the error.
	for _, found := range interfaces {
		if found.Flags&net.FlagLoopback == 0 {
			names = append(names, found.Name)
		}
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}

// addCompletionCommand must follow SetOut, because cobra's command keeps the writer that it finds.
func addCompletionCommand(root *cobra.Command) {
	root.InitDefaultCompletionCmd()
	if completion := findCommand(root, "completion"); completion != nil {
		completion.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() } // Only a runnable command checks its arguments.
		suggestSubcommands(completion)
	}
}
