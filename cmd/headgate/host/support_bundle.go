package host

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"headgate/cmd/headgate/cli"
	"headgate/config"
	"headgate/ops/bundle"
	"headgate/ops/doctor"
)

func newSupportBundle() *cobra.Command {
	out := ""
	cmd := &cobra.Command{
		Use:   "support-bundle",
		Short: "Collect diagnostics in one file, without secrets",
		Long: `support-bundle writes a tar.gz with: the active configuration, the state of the proxy, status and problems,
nginx.conf, the VIPs and the edge hosts of the group, the logs of the journal, versions, metrics, the addresses, routes and neighbours of
the kernel, and the report of 'headgate doctor'. manifest.json in it lists what could not be collected.

Private keys, tokens, passwords, the group's secret and cookie keys only appear as hashes; no option changes
that. Names of hosts and objects, addresses and paths are included, queries of requests are not: check the file before you
share it.

Run it as root: other users cannot collect everything. The file has mode 0600.

Exit codes:
  0  written
  1  not written; the reason is printed
  3  invalid usage or configuration`,
		Example: `  headgate support-bundle
  headgate support-bundle --out /tmp/edge1.tar.gz && tar -tzf /tmp/edge1.tar.gz`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			subject, err := bundleSubject(cmd)
			if err != nil {
				return err
			}
			if out == "" {
				host, err := os.Hostname()
				if err != nil {
					host = "host"
				}
				out = fmt.Sprintf("headgate-support-%s-%s.tar.gz", host, subject.Now.UTC().Format("20060102T150405Z"))
			}
			return writeBundle(cmd, out, subject)
		},
	}
	cli.AddConfigFlags(cmd, "runtime-dir", "state-dir", "kubeconfig", "manifests")
	cmd.Flags().StringVar(&out, "out", "", "new `file` to write (default headgate-support-HOST-TIME.tar.gz here)")
	return cmd
}

// An invalid configuration is no error here, because the bundle's doctor report shows it.
func bundleSubject(cmd *cobra.Command) (bundle.Subject, error) {
	file, err := configLoader(cmd).Path()
	if err != nil {
		return bundle.Subject{}, err
	}
	overrides, err := cli.FlagOverrides(cmd)
	if err != nil {
		return bundle.Subject{}, cli.UsageError(err)
	}
	c, err := config.DetectHost().Load(file, overrides, config.SourceOptional)
	if err != nil {
		c = config.Default()
		if dir, found := config.RuntimeDirOf(file, overrides); found {
			c.RuntimeDir = dir
		}
		_, _ = fmt.Fprintf(cmd.ErrOrStderr(), "the configuration is invalid, so the default paths are used: %v\n", err)
	}
	return bundle.Subject{
		Config: withActiveHome(cmd, c), File: file, Now: time.Now(),
		Version: cli.Versions(),
		Doctor: func(context.Context) ([]byte, error) {
			report, err := runCheck(cmd, doctor.Doctor) //nolint:contextcheck // it takes the command's context
			if err != nil {
				return nil, err
			}
			return json.MarshalIndent(report, "", "  ")
		},
	}, nil
}

func writeBundle(cmd *cobra.Command, path string, subject bundle.Subject) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return cli.Failed(fmt.Errorf("write the bundle: %w", err))
	}
	manifest, err := bundle.Write(cmd.Context(), f, subject)
	closeErr := f.Close()
	if err == nil {
		err = closeErr
	}
	if err != nil {
		_ = os.Remove(path)
		return cli.Failed(err)
	}
	for name, why := range manifest.Missing {
		_, _ = fmt.Fprintf(cmd.ErrOrStderr(), "%s is missing or incomplete: %s\n", name, why)
	}
	// The count includes manifest.json, which does not list itself.
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "wrote %s: %d files; secrets are replaced by hashes\n", path, len(manifest.Files)+1)
	if err != nil {
		return fmt.Errorf("print: %w", err)
	}
	return nil
}
