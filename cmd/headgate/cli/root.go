// Package cli has the parts that all commands share: the root command, exit codes, configuration flags and output formats.
package cli

import (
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

func (e *ExitError) Error() string {
	if e.Err == nil {
		return ""
	}
	return e.Err.Error()
}

func (e *ExitError) Unwrap() error { return e.Err }

// UsageError gives an error the exit code 3.
func UsageError(err error) error { return &ExitError{Code: ExitUsage, Err: err} }

// Failed gives an error the exit code 1.
func Failed(err error) error {
	if err == nil {
		return nil
	}
	return &ExitError{Code: ExitFailed, Err: err}
}

// NeedSubcommand is the RunE of a command that does nothing without a subcommand.
func NeedSubcommand(cmd *cobra.Command, _ []string) error {
	return UsageError(fmt.Errorf("a subcommand is missing; see '%s --help'", cmd.CommandPath()))
}

// Execute runs the command line and returns the exit code.
func Execute(ctx context.Context, root *cobra.Command, args []string, out, errOut io.Writer) int {
	root.SetArgs(args)
	root.SetOut(out)
	addCompletionCommand(root)
	root.SetErr(errOut)
	err := root.ExecuteContext(ctx)
	if err == nil {
		return 0
	}
	code := ExitUsage // errors without a code come from cobra's parsing
	if coded, ok := errors.AsType[*ExitError](err); ok {
		code = coded.Code
	}
	if text := err.Error(); text != "" {
		PrintError(errOut, text)
	}
	return code
}

// NewRoot returns the command `headgate` with the given subcommands. A build for another operating system than Linux lacks some commands of
// commandGroups. For each missing command, NewRoot adds a stub that tells the user to run it on an edge host.
func NewRoot(commands []*cobra.Command) *cobra.Command {
	root := &cobra.Command{
		Use:   "headgate",
		Short: "Edge gateway for Kubernetes, outside the cluster",
		Long: `headgate is an edge gateway for Kubernetes that runs outside the cluster, on your own hosts, next to nginx.
It serves Ingresses, Gateway API routes and Services of type LoadBalancer, from a cluster or from manifests.
The hosts of a group share virtual IP addresses (VIPs): if one fails, another takes over.`,
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	root.CompletionOptions.HiddenDefaultCmd = true
	root.SetFlagErrorFunc(explainFlagError)
	root.SetHelpFunc(printHelp)
	root.SetHelpCommand(newHelp())
	// cobra's own --version needs a template for this format, and text/template keeps the linker from dropping unused methods.
	wantsVersion := root.Flags().Bool("version", false, "print the version")
	root.RunE = func(cmd *cobra.Command, _ []string) error {
		if *wantsVersion {
			return Failed(LinePrinter("%s", VersionLine())(cmd.OutOrStdout()))
		}
		return cmd.Help()
	}
	root.AddCommand(commands...)
	for _, group := range commandGroups() {
		for _, name := range group.allNames() {
			if findCommand(root, name) == nil {
				root.AddCommand(newHostCommandStub(name))
			}
		}
	}
	for _, cmd := range descendants(root) {
		suggestSubcommands(cmd)
		unifyDurationFlags(cmd)
		limitFileCompletion(cmd)
	}
	for _, cmd := range systemdCommands(root) {
		cmd.Hidden = true
	}
	return root
}

func findCommand(root *cobra.Command, path string) *cobra.Command {
	if cmd, rest, err := root.Find(strings.Fields(path)); err == nil && len(rest) == 0 {
		return cmd
	}
	return nil
}

func descendants(parent *cobra.Command) (all []*cobra.Command) {
	for _, cmd := range parent.Commands() {
		all = append(append(all, cmd), descendants(cmd)...)
	}
	return all
}

// RunAs gives cmd the flags and the action of target.
func RunAs(cmd, target *cobra.Command) *cobra.Command {
	cmd.Args, cmd.RunE = target.Args, target.RunE
	cmd.Flags().AddFlagSet(target.Flags())
	return cmd
}

// WithListVerb makes "NOUN list" a synonym of "NOUN". An object that is named list can follow "--".
func WithListVerb(noun *cobra.Command) *cobra.Command {
	noun.AddCommand(RunAs(&cobra.Command{Use: "list", Short: noun.Short, Hidden: true}, noun))
	return noun
}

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

// RequireArgs returns a validator that requires exactly one argument for each name.
func RequireArgs(names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) == len(names) {
			return nil
		}
		return fmt.Errorf(
			"wrong number of arguments (%d): expected %s; see '%s --help'", len(args), strings.Join(names, " and "), cmd.CommandPath())
	}
}
