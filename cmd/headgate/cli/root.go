// Package cli has the parts that all commands share: the root command, exit codes, configuration flags and output formats.
package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"
)

// These exit codes are shared by all commands. Each command's help text says what exactly they mean for it.
const (
	ExitFailed      = 1
	ExitUnreachable = 2
	ExitUsage       = 3
)

// ExitError is an error with the exit code of the command. If Err is nil, the command has already printed everything.
type ExitError struct {
	Code int
	Err  error
}

// Error implements error.
func (e *ExitError) Error() string {
	if e.Err == nil {
		return ""
	}
	return e.Err.Error()
}

// Unwrap returns the underlying error.
func (e *ExitError) Unwrap() error { return e.Err }

// UsageError gives an error the exit code 3.
func UsageError(err error) error { return &ExitError{Code: ExitUsage, Err: err} }

// Failed gives an error the exit code 1. It returns nil for nil.
func Failed(err error) error {
	if err == nil {
		return nil
	}
	return &ExitError{Code: ExitFailed, Err: err}
}

// NeedSubcommand is the RunE of a command that does nothing without a subcommand.
func NeedSubcommand(cmd *cobra.Command, _ []string) error {
	return UsageError(fmt.Errorf("write what to do; see '%s --help'", cmd.CommandPath()))
}

// Execute runs the command line and returns the exit code.
func Execute(ctx context.Context, root *cobra.Command, args []string, out, errOut io.Writer) int {
	root.SetArgs(args)
	root.SetOut(out)
	root.SetErr(errOut)
	err := root.ExecuteContext(ctx)
	if err == nil {
		return 0
	}
	code := ExitUsage // errors without a code come from cobra's parsing
	var coded *ExitError
	if errors.As(err, &coded) {
		code = coded.Code
	}
	if text := err.Error(); text != "" {
		PrintError(errOut, text)
	}
	return code
}

// commandGroup is a section of `headgate --help`.
type commandGroup struct {
	title    string
	commands string // names, separated by spaces
}

// commandGroups lists every public command, including those that the build for this operating system lacks.
func commandGroups() []commandGroup {
	return []commandGroup{
		{title: "Set up", commands: "bootstrap init join rbac crd webhook scrape-config check doctor migrate compare"},
		{title: "Inspect", commands: "status top dashboard explain backends reach services gateways certificates support-bundle version"},
		{title: "Operate", commands: "reload drain undrain vip bgp gossip accept log-level token clusters backup restore"},
		{title: "Manifests", commands: "lint apply get delete rollback diff render plugin"},
		{title: "Run by systemd", commands: "run proxy stream"},
	}
}

// NewRoot returns the command `headgate` with the given subcommands. A build for another operating system than Linux lacks some commands of
// commandGroups. For each missing command, NewRoot adds a stub that tells the user to run it on an edge host.
func NewRoot(commands []*cobra.Command) *cobra.Command {
	root := &cobra.Command{
		Use:   "headgate",
		Short: "Edge gateway for Kubernetes, outside the cluster",
		Long: `headgate is an edge gateway for Kubernetes that runs outside the cluster, on your own hosts, next to nginx.
It serves Ingresses, Gateway API routes and Services of type LoadBalancer, from a cluster or from manifests.
The hosts of a group share virtual IP addresses (VIPs): if one fails, another takes over.

Start with 'headgate init'. 'headgate help keys' lists the keys of the configuration.`,
		Example: `  headgate init                                     write the first configuration
  headgate doctor                                   find what is missing on this host
  headgate status                                   see whether everything is served
  headgate explain https://shop.example.com/cart    see how a request is routed
  headgate run --manifests ./site                   serve a folder of manifests`,
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	root.CompletionOptions.HiddenDefaultCmd = true
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return UsageError(fmt.Errorf("%w; see '%s --help'", err, cmd.CommandPath()))
	})
	root.SetHelpFunc(printHelp)
	// cobra's own --version needs a template for this format, and text/template keeps the linker from dropping unused methods.
	wantsVersion := root.Flags().Bool("version", false, "print the version")
	root.RunE = func(cmd *cobra.Command, _ []string) error {
		if *wantsVersion {
			return Failed(LinePrinter("%s", VersionLine())(cmd.OutOrStdout()))
		}
		return cmd.Help()
	}
	root.AddCommand(commands...)
	byName := map[string]*cobra.Command{}
	for _, cmd := range commands {
		byName[cmd.Name()] = cmd
	}
	for _, group := range commandGroups() {
		root.AddGroup(&cobra.Group{ID: group.title, Title: group.title + ":"})
		for name := range strings.FieldsSeq(group.commands) {
			cmd, found := byName[name]
			if !found {
				cmd = newHostCommandStub(name)
				root.AddCommand(cmd)
			}
			cmd.GroupID = group.title
		}
	}
	return root
}

// newHostCommandStub returns a command that accepts any arguments, and fails with a message that says where to run it.
func newHostCommandStub(name string) *cobra.Command {
	message := fmt.Sprintf("'headgate %s' needs an edge host, which runs Linux: log in to one, and run the command there", name)
	return &cobra.Command{
		Use:                name,
		Short:              "(needs an edge host)",
		Long:               message,
		DisableFlagParsing: true,
		RunE:               func(*cobra.Command, []string) error { return UsageError(errors.New(message)) },
	}
}

// printHelp prints the usage first. By default cobra prints it after the description.
func printHelp(cmd *cobra.Command, _ []string) {
	help := cmp.Or(cmd.Long, cmd.Short) + "\n"
	if cmd.Runnable() || cmd.HasSubCommands() {
		// The first paragraph of cobra's text is "Usage: ...". The examples, subcommands and flags follow it.
		usage, details, _ := strings.Cut(cmd.UsageString(), "\n\n")
		help = usage + "\n\n" + help + "\n" + details
	}
	_, _ = io.WriteString(cmd.OutOrStdout(), help) // cobra takes no error from a help function
}

// RequireArgs returns a validator that requires exactly one argument for each name. The names appear in its error message.
func RequireArgs(names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) == len(names) {
			return nil
		}
		return fmt.Errorf("%d arguments are given: write %s; see '%s --help'", len(args), strings.Join(names, " and "), cmd.CommandPath())
	}
}
