package workstation

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/util/validation"

	"headgate/cmd/headgate/cli"
	"headgate/migrate/outputdir"
	"headgate/migrate/report"
)

type migrationFlags struct {
	kubeconfig, namespace, out string
	kubeContext                string
	set, accept                []string
	force                      bool
	output                     cli.OutputFormat
	// generatedObjects is the output file objects.yaml as the migration has generated it, before the user's edits from an earlier run were
	// merged into it.
	generatedObjects []byte
	// closingCauses holds the reasons why routes in generatedObjects fail closed, such as access control that could not be converted.
	closingCauses outputdir.ClosingCauses
}

func (f *migrationFlags) addTo(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.kubeconfig, "kubeconfig", "", "`file` with the credentials of the cluster to read")
	cli.AddContextFlagForNamedFile(cmd, &f.kubeContext)
	flags.StringVarP(&f.namespace, "namespace", "n", "default", "`namespace` for objects in files that have none")
	flags.StringArrayVar(&f.set, "set", nil,
		"add a key to headgate.yaml as `key=value`, with lists separated by commas; may be given several times")
	flags.StringVar(&f.out, "out", "headgate-migration", "`folder` to write to")
	flags.BoolVar(&f.force, "force", false, "replace the files in that folder, and keep a backup of each that you have edited")
	flags.StringSliceVar(&f.accept, "accept", nil, "treat the cause with this `ID` in the report as harmless; may be given several times")
	f.output = cli.TextOutput
	cli.AddOutputFlag(cmd, &f.output)
}

func (f *migrationFlags) validate(inputPaths []string, outputFiles ...string) error {
	if len(inputPaths) == 0 && f.kubeconfig == "" {
		return errors.New("nothing to read: give --kubeconfig FILE, files or folders, or - for standard input")
	}
	if len(validation.IsDNS1123Label(f.namespace)) > 0 {
		return fmt.Errorf("--namespace %q: write a name such as ingress-nginx", f.namespace)
	}
	for _, name := range append(outputFiles, "report.txt", "report.html") {
		path := filepath.Join(f.out, name)
		if _, err := os.Lstat(path); err == nil && !f.force {
			return fmt.Errorf("%s exists already: give --force to replace it, or another --out", path)
		}
	}
	return nil
}

func (f *migrationFlags) writeResults(cmd *cobra.Command, result any, page *report.Page, files map[string][]byte) (err error) {
	names := append(slices.Sorted(maps.Keys(files)), "report.txt", "report.html")
	files["report.txt"] = page.Text()
	if files["report.html"], err = page.HTML(); err != nil {
		return &cli.ExitError{Code: cli.ExitUnreachable, Err: err}
	}
	backups, err := outputdir.Write(f.out, names, files, f.generatedObjects, f.closingCauses)
	if err != nil {
		return &cli.ExitError{Code: cli.ExitUnreachable, Err: err}
	}
	return cli.PrintAs(cmd.OutOrStdout(), f.output, result, func(w io.Writer) error {
		text := fmt.Sprintf("%s\n%s.\nWrote %s into %s.\n", files["report.txt"], page.Counts, strings.Join(names, ", "), f.out)
		if len(backups) > 0 {
			text += "The earlier versions are in " + strings.Join(backups, ", ") + ".\n"
		}
		_, err := io.WriteString(w, text)
		return err
	})
}
