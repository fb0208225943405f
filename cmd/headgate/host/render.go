package host

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"headgate/cmd/headgate/cli"
	"headgate/config"
	"headgate/ops/render"
)

type renderFlags struct {
	out    string
	strict bool
	output cli.OutputFormat
}

func newRender() *cobra.Command {
	f := &renderFlags{output: cli.TextOutput}
	cmd := &cobra.Command{
		Use:   "render",
		Short: "Print the proxy's configuration for a folder of manifests",
		Long: `render reads folders of manifests once and writes what the daemon would give to the proxy: nginx.conf, and
state.json with the objects that are pushed (hostnames with their routes, Service ports, certificates). Private keys appear as
hashes, and whatever else may be a secret, such as the value of a header, as [redacted]. Errors and warnings are printed
on standard error; an object with an error affects only itself.

Nothing is started or resolved: regular expressions are not validated (the proxy's PCRE does that), and
ExternalName services have no addresses. render uses the paths of nginx and its Lua files on this host, or those of Debian
if there is no nginx.

Exit codes:
  0  rendered; there may be errors or warnings
  1  not rendered, or with --strict: there are errors
  3  invalid usage or configuration`,
		Example: `  headgate render --manifests ./site --out /tmp/out
  headgate render --manifests ./site --strict >/dev/null    # a check for CI
  headgate render --manifests ./site -o json | jq .problems`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return f.run(cmd.Context(), cmd) },
	}
	cli.AddConfigFlags(cmd, "manifests", "ingress-class")
	cmd.Flags().StringVar(&f.out, "out", "", "`folder` to write nginx.conf and state.json to; without it they are printed")
	cmd.Flags().BoolVar(&f.strict, "strict", false, "fail if objects have errors")
	cli.AddOutputFlag(cmd, &f.output)
	return cmd
}

func (f *renderFlags) run(ctx context.Context, cmd *cobra.Command) error {
	c, err := cli.LoadConfig(cmd, config.SourceOptional) // A missing source of objects gets a more specific message below.
	if err != nil {
		return err
	}
	if len(c.Manifests) == 0 {
		return cli.UsageError(errors.New("no folder to render: give --manifests DIR"))
	}
	rendered, err := render.Render(ctx, c)
	if err != nil {
		return cli.Failed(err)
	}
	if err := writeRendered(cmd, rendered, f.out, f.output); err != nil {
		return cli.Failed(err)
	}
	if n := rendered.Errors(); f.strict && n > 0 {
		return cli.Failed(fmt.Errorf("errors: %d", n))
	}
	return nil
}

func writeRendered(cmd *cobra.Command, rendered render.Output, outDir string, format cli.OutputFormat) error {
	if outDir != "" {
		if err := writeRenderedFiles(rendered, outDir); err != nil {
			return err
		}
	}
	printText := cli.LinePrinter("%s\n%s", rendered.NginxConf, rendered.State)
	if outDir != "" {
		printText = cli.LinePrinter("%s, in %s and %s", rendered.Summary(),
			filepath.Join(outDir, "nginx.conf"), filepath.Join(outDir, "state.json"))
	}
	if err := cli.PrintAs(cmd.OutOrStdout(), format, rendered, printText); err != nil {
		return err
	}
	return printProblems(cmd.ErrOrStderr(), rendered)
}

func writeRenderedFiles(rendered render.Output, outDir string) error {
	if err := os.MkdirAll(outDir, 0o755); err != nil {
		return fmt.Errorf("make the folder: %w", err)
	}
	for name, text := range map[string][]byte{"nginx.conf": []byte(rendered.NginxConf), "state.json": rendered.State} {
		if err := os.WriteFile(filepath.Join(outDir, name), text, 0o644); err != nil {
			return fmt.Errorf("write: %w", err)
		}
	}
	return nil
}

func printProblems(w io.Writer, rendered render.Output) error {
	for _, line := range rendered.Notes() {
		if _, err := fmt.Fprintln(w, line); err != nil {
			return fmt.Errorf("print problems: %w", err)
		}
	}
	return nil
}
