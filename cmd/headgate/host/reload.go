package host

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"headgate/api/admin"
	"headgate/cmd/headgate/cli"
	"headgate/config"
)

// nginx may take 30 s to test the configuration and 30 s to load it, and may then have to roll back.
const reloadTimeout = 5 * time.Minute

func newReload() *cobra.Command {
	output := cli.TextOutput
	var dryRun, force bool
	cmd := &cobra.Command{
		Use:   "reload",
		Short: "Apply a changed configuration to the running daemon",
		Long: `reload makes the daemon read its configuration file again, with the environment variables and flags that it was
started with. The command returns when the proxy is serving the changes. If the configuration is invalid or nginx
rejects it, nothing changes, the reason is printed, and the exit code is 1.

reload lists the routes that the change closes. It refuses a file that closes routes by naming an EdgePolicy that does
not exist, unless you pass --force. Every other closure applies at once, and so does every file at a restart.

With --dry-run, --config may name a draft, which is judged in place of the daemon's own file.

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
  headgate reload --dry-run --config new.yaml
  headgate reload -o json | jq -r '.restart[]'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if dryRun {
				result, err := previewReload(cmd)
				if err != nil {
					return explainRefusal(err)
				}
				if err := cli.PrintWithFaults(cmd, output, result, writeReload, len(result.Refused)); err != nil {
					return err
				}
				if len(result.MissingPolicies) > 0 && !force {
					return cli.Failed(errors.New("a reload would be refused: " + result.MissingPolicyAdvice()))
				}
				return nil
			}
			request := admin.Request{Method: http.MethodPost, Path: "/reload", Timeout: reloadTimeout}
			if force {
				request.Path += "?force"
			}
			result, err := callAPI[admin.Reconfiguration](cmd, request)
			if err != nil {
				return explainRefusal(err)
			}
			warnOfOtherFile(cmd, result.File)
			// The VIP process falls back on a root-owned copy of the configuration if the file is invalid at its start. Update that copy.
			refreshRootCopy(cmd)
			return cli.PrintWithFaults(cmd, output, result, writeReload, len(result.Refused))
		},
	}
	cli.AddConfigFlags(cmd, "runtime-dir")
	cli.AddOutputFlag(cmd, &output)
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show what a reload would do, without doing it")
	cmd.Flags().BoolVar(&force, "force", false, "apply the file even if it closes routes by naming a missing EdgePolicy")
	return cmd
}

func explainRefusal(err error) error {
	if errors.Is(err, admin.ErrRefused) {
		return cli.Failed(fmt.Errorf("nothing was changed, and the current configuration stays active: %w", err))
	}
	return err
}

// previewReload sends the text of a file that --config names, because the daemon's user may be unable to read it.
func previewReload(cmd *cobra.Command) (result admin.Reconfiguration, err error) {
	file := cmd.Flag("config").Value.String()
	if file == "" {
		return callAPI[admin.Reconfiguration](cmd, admin.Request{Path: "/reload", Timeout: reloadTimeout})
	}
	text, err := config.ReadText(file)
	if err != nil {
		return result, cli.UsageError(err)
	}
	dir, err := runtimeDir(cmd)
	if err != nil {
		return result, err
	}
	body, err := admin.Send(cmd.Context(), dir,
		admin.Request{Method: http.MethodPost, Path: admin.DraftPath, Body: admin.Draft{File: file, Text: text}, Timeout: reloadTimeout})
	if err != nil {
		return result, daemonCallError(err)
	}
	if err := json.Unmarshal(body, &result); err != nil {
		return result, fmt.Errorf("decode the daemon's answer: %w", err)
	}
	return result, nil
}

// After a preview of a draft, it is easy to expect that the same command without --dry-run applies the draft.
func warnOfOtherFile(cmd *cobra.Command, daemonFile string) {
	file := cmd.Flag("config").Value.String()
	named, namedErr := os.Stat(file)
	loaded, loadedErr := os.Stat(daemonFile)
	if namedErr == nil && loadedErr == nil && !os.SameFile(named, loaded) {
		_, _ = fmt.Fprintf(cmd.ErrOrStderr(), "headgate: warning: the daemon has read %s; to apply %s, copy it there\n", daemonFile, file)
	}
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
	label, closedLabel := "would be in force", "would close"
	if result.Applied {
		label, closedLabel = "in force", "closed"
	}
	if len(result.Reload) > 0 {
		fmt.Fprintf(&b, "%s: %s\n", label, strings.Join(result.Reload, ", "))
	}
	for _, route := range result.Closed {
		fmt.Fprintf(&b, "%s: %s\n", closedLabel, admin.OneLine(route))
	}
	if more := result.ClosedCount - len(result.Closed); more > 0 {
		fmt.Fprintf(&b, "%s: %d more routes\n", closedLabel, more)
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
