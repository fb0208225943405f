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
	exitFailed      = 1
	exitUnreachable = 2
	exitUsage       = 3
)

// exitError is an error with the exit code of the command. If err is nil, the command has already printed everything.
type exitError struct {
	code int
	err  error
}

// Error implements error.
func (e *exitError) Error() string {
	if e.err == nil {
		return ""
	}
	return e.err.Error()
}

// Unwrap returns the underlying error.
func (e *exitError) Unwrap() error { return e.err }

func usageError(err error) error { return &exitError{exitUsage, err} }

// failed gives an error the exit code 1. It returns nil for nil.
func failed(err error) error {
	if err == nil {
		return nil
	}
	return &exitError{exitFailed, err}
}

// needSubcommand is the RunE of a command that does nothing without a subcommand.
func needSubcommand(cmd *cobra.Command, _ []string) error {
	return usageError(fmt.Errorf("write what to do; see '%s --help'", cmd.CommandPath()))
}

// execute runs the command line and returns the exit code.
func execute(ctx context.Context, args []string, out, errOut io.Writer) int {
	root := newRoot() //nolint:contextcheck // commands get the context from cobra: cmd.Context()
	root.SetArgs(args)
	root.SetOut(out)
	root.SetErr(errOut)
	err := root.ExecuteContext(ctx)
	if err == nil {
		return 0
	}
	code := exitUsage // errors without a code come from cobra's parsing
	var coded *exitError
	if errors.As(err, &coded) {
		code = coded.code
	}
	if text := err.Error(); text != "" {
		printError(errOut, text)
	}
	return code
}

func newRoot() *cobra.Command {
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
		return usageError(fmt.Errorf("%w; see '%s --help'", err, cmd.CommandPath()))
	})
	root.SetHelpFunc(printHelp)
	addGroup := func(title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: title, Title: title + ":"})
		for _, cmd := range commands {
			cmd.GroupID = title
		}
		root.AddCommand(commands...)
	}
	addGroup("Set up", newBootstrap(), newInit(), newJoin(), newRBAC(), newCRD(), newWebhook(),
		newScrapeConfig(), newCheck(), newDoctor(), newMigrate(), newCompare())
	addGroup("Inspect", newStatus(), newTop(), newDashboard(), newExplain(), newBackends(), newReach(), newServices(), newGateways(),
		newCertificates(), newSupportBundle(), newVersion())
	addGroup("Operate", newReload(), newDrain(), newUndrain(), newVIP(), newBGP(), newGossip(), newAccept(), newLogLevel(), newToken(),
		newClusters(), newBackup(), newRestore())
	addGroup("Manifests", newLint(), newApply(), newGet(), newDelete(), newRollback(), newDiff(), newRender(), newPlugin())
	addGroup("Run by systemd", newRun(), newProxy(), newStream())
	root.AddCommand(newKeysTopic(), newDev())
	return root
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
