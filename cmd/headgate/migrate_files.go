package main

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

	"headgate/migrate/outputdir"
	"headgate/migrate/report"
	"headgate/ops/setup"
)

// migrationFlags are those of the migrations that read a cluster or files, and write a folder with a report.
type migrationFlags struct {
	kubeconfig, namespace, out string
	set, accept                []string
	force                      bool
	output                     output
	// generatedObjects is objects.yaml before a person's edits were merged into it.
	generatedObjects []byte
	// closed has the causes that close routes in generatedObjects.
	closed outputdir.ClosingCauses
}

func (f *migrationFlags) define(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.kubeconfig, "kubeconfig", "", "`file` with the credentials of the cluster to read")
	flags.StringVarP(&f.namespace, "namespace", "n", "default", "`namespace` of the objects in files that name none")
	flags.StringArrayVar(&f.set, "set", nil, "add a key to headgate.yaml as `key=value`, with lists separated by commas; may be given several times")
	flags.StringVar(&f.out, "out", "headgate-migration", "`folder` to write to")
	flags.BoolVar(&f.force, "force", false, "replace the files in that folder, and keep a backup of each that you have edited")
	flags.StringSliceVar(&f.accept, "accept", nil, "treat the cause with this `ID` in the report as harmless; may be given several times")
	f.output = textOutput
	outputFlag(cmd, &f.output)
}

// check takes the names of the files that will be written beside the report.
func (f *migrationFlags) check(paths []string, files ...string) error {
	if len(paths) == 0 && f.kubeconfig == "" {
		return errors.New("nothing to read: give --kubeconfig FILE, files or folders, or - for standard input")
	}
	if len(validation.IsDNS1123Label(f.namespace)) > 0 {
		return fmt.Errorf("--namespace %q: write a name such as ingress-nginx", f.namespace)
	}
	for _, name := range append(files, "report.txt", "report.html") {
		path := filepath.Join(f.out, name)
		if _, err := os.Lstat(path); err == nil && !f.force {
			return fmt.Errorf("%s %w: give --force to replace it, or another --out", path, setup.ErrExists)
		}
	}
	return nil
}

// finish writes the files and the report, and prints that, or answer as JSON.
func (f *migrationFlags) finish(cmd *cobra.Command, answer any, page *report.Page, files map[string][]byte) (err error) {
	names := append(slices.Sorted(maps.Keys(files)), "report.txt", "report.html")
	files["report.txt"] = page.Text()
	if files["report.html"], err = page.HTML(); err != nil {
		return &exitError{exitUnreachable, err}
	}
	backups, err := outputdir.Write(f.out, names, files, f.generatedObjects, f.closed)
	if err != nil {
		return &exitError{exitUnreachable, err}
	}
	return printAs(cmd.OutOrStdout(), f.output, answer, func(w io.Writer) error {
		text := fmt.Sprintf("%s\n%s.\nWrote %s into %s.\n", files["report.txt"], page.Counts, strings.Join(names, ", "), f.out)
		if len(backups) > 0 {
			text += "The earlier versions are in " + strings.Join(backups, ", ") + ".\n"
		}
		_, err := io.WriteString(w, text)
		return err
	})
}
