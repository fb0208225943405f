package host

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"headgate/api/admin"
	"headgate/cmd/headgate/cli"
	"headgate/config"
)

func newReload() *cobra.Command {
	output := cli.TextOutput
	dryRun := false
	cmd := &cobra.Command{
		Use:   "reload",
		Short: "Apply a changed configuration to the running daemon",
		Long: `reload makes the daemon read its configuration file again, with the environment variables and flags that it was
started with. The command returns when the proxy is serving the changes. If the configuration is invalid or nginx
rejects it, nothing changes, the reason is printed, and the exit code is 1.

reload also reads the nginx directives in proxy.includeDir. A file that is refused keeps its last good version, and all else is applied.

Some keys need a restart of the daemon, which does not drop any request. reload lists these keys, and they keep their
old values until the restart. /usr/share/doc/headgate/reference/configuration.md shows which keys they are.

The VIP process reads its keys when it starts. A restart hands the VIPs over and takes them back.

Exit codes:
  0  the changes were applied; keys that need a restart are listed
  1  the configuration was rejected; or it was applied, except for the listed files of proxy.includeDir
  2  the daemon does not respond, or this user has no access to it
  3  invalid usage or configuration`,
		Example: `  headgate reload
  headgate reload --dry-run
  headgate reload -o json | jq -r '.restart[]'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			// The timeout is long because nginx may take 30 s to test the configuration and 30 s to load it, and may then have to roll back.
			request := admin.Request{Method: http.MethodPost, Path: "/reload", Timeout: 5 * time.Minute}
			if dryRun {
				request.Method = http.MethodGet
			}
			result, err := callAPI[admin.Reconfiguration](cmd, request)
			if errors.Is(err, admin.ErrRefused) {
				return &cli.ExitError{Code: cli.ExitFailed, Err: fmt.Errorf("nothing was changed, and the current configuration stays active: %w", err)}
			} else if err != nil {
				return err
			}
			if result.Applied {
				// The VIP process falls back on a root-owned copy of the configuration if the file is invalid at its start. Update that copy.
				refreshRootCopy(cmd)
			}
			return cli.PrintWithFaults(cmd, output, result, writeReload, len(result.Refused))
		},
	}
	cli.AddConfigFlags(cmd, "runtime-dir")
	cli.AddOutputFlag(cmd, &output)
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show what a reload would do, without doing it")
	return cmd
}

// runtimeDir tolerates an invalid configuration file, so that the command can still reach the daemon and report the daemon's error.
func runtimeDir(cmd *cobra.Command) (string, error) {
	c, err := cli.LoadConfig(cmd, config.SourceOptional)
	if err == nil {
		return c.RuntimeDir, nil
	}
	if dir, _ := configLoader(cmd).SalvageFolders(); dir != "" {
		return dir, nil
	}
	return "", err
}

func writeReload(w io.Writer, result admin.Reconfiguration) error {
	var b strings.Builder
	label := "would be in force"
	if result.Applied {
		label = "in force"
	}
	if len(result.Reload) > 0 {
		fmt.Fprintf(&b, "%s: %s\n", label, strings.Join(result.Reload, ", "))
	}
	if result.Pending != "" {
		fmt.Fprintf(&b, "waiting: %s\n", result.Pending)
	}
	for _, refused := range result.Refused {
		fmt.Fprintf(&b, "refused: %s\n", admin.OneLine(refused))
	}
	if len(result.Restart) > 0 {
		fmt.Fprintf(&b, "needs 'systemctl restart headgate' (no request is lost): %s\n", strings.Join(result.Restart, ", "))
	}
	if len(result.RestartVIP) > 0 {
		fmt.Fprintf(&b,
			"needs 'systemctl restart headgate-vip', unless you have already restarted it: %s\n", strings.Join(result.RestartVIP, ", "))
	}
	if b.Len() == 0 {
		b.WriteString("nothing changed\n")
	}
	if _, err := io.WriteString(w, b.String()); err != nil {
		return fmt.Errorf("print: %w", err)
	}
	return nil
}
