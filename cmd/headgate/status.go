package main

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"headgate/cmd/text"
	"headgate/sync/admin"
	"headgate/sync/config"
)

func newStatus() *cobra.Command {
	output := textOutput
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the state of the running daemon, and what is wrong",
		Long: `status shows the state of the running daemon: whether the source is read and healthy, the
desired revision and the one that the proxy acknowledged, each worker, the last reload and its reason, the
state log, and every problem of an object with what to change. Faults are printed first.

A worker with an older revision is idle: it catches up with its next request. A problem affects only the object that
it names, so problems alone do not make the status degraded.

Exit codes:
  0  no faults
  1  degraded: the gateway cannot do all of its work; the reason is printed
  2  the daemon does not answer, or this user has no access to it
  3  wrong usage or configuration`,
		Example: `  headgate status
  headgate status -o json | jq '.problems[] | .namespace + "/" + .name + ": " + .message'
  headgate status --runtime-dir /run/headgate`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := loadConfig(cmd, config.NoSource)
			if err != nil {
				return err
			}
			status, err := admin.Ask(cmd.Context(), c.RuntimeDir)
			if errors.Is(err, admin.ErrUnreachable) {
				return &exitError{exitUnreachable, err}
			}
			if err != nil {
				return &exitError{exitUnreachable, fmt.Errorf("ask the daemon: %w", err)}
			}
			return showStatus(cmd, status, output)
		},
	}
	configFlags(cmd, "runtime-dir")
	outputFlag(cmd, &output)
	return cmd
}

func showStatus(cmd *cobra.Command, status admin.Status, as output) error {
	if err := printAnswer(cmd.OutOrStdout(), as, status, text.Status); err != nil {
		return err
	}
	if len(status.Degraded()) > 0 {
		return &exitError{code: exitFailed}
	}
	return nil
}
