package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/util/validation"

	"headgate/cmd/headgate/migrate/ingressnginx"
	"headgate/cmd/headgate/reference"
	"headgate/cmd/headgate/setup"
	"headgate/internal/statefile"
)

type ingressNginxFlags struct {
	ingressnginx.Options
	kubeconfig, namespace, out string
	force                      bool
	output                     output
}

func newMigrateIngressNginx() *cobra.Command {
	f := &ingressNginxFlags{output: textOutput}
	cmd := &cobra.Command{
		Use:   "ingress-nginx [FILE|FOLDER...]",
		Short: "Prepare the move from ingress-nginx, and report what it changes",
		Long: `ingress-nginx reads a controller's Deployment or DaemonSet, its ConfigMaps and Service, and its Ingresses: from a cluster, from files
and folders, or from standard input (-). Files win over the cluster. It changes neither, and writes these files:

  headgate.yaml   serves the same Ingresses beside ingress-nginx; a comment gives the origin of each key
  rbac.yaml       the roles for that configuration, for every step of the plan
  report.txt      each Ingress as not served, different or alike, with the commands to apply; the flags that have
                  no counterpart; the plan, and the way back. It is also printed
  report.html     the same as one page that loads nothing

The verdicts come from the objects alone; 'headgate compare' asks the running gateways. No output holds a value of a Secret.
From a cluster it reads the Secrets of type kubernetes.io/tls, and others only if the controller or one of its Ingresses names them.

Exit codes:
  0  written, and nothing needs a person
  1  written; an Ingress is not served or different, or a setting needs a person
  2  the cluster cannot be read, or the files cannot be written
  3  wrong usage, an unreadable file, no controller, or several without --controller`,
		Example: `  headgate migrate ingress-nginx --kubeconfig ~/.kube/config
  helm get manifest -n ingress-nginx ingress-nginx | headgate migrate ingress-nginx -n ingress-nginx - ./apps
  headgate migrate ingress-nginx ./cluster --controller ingress-internal/controller --out internal
  headgate migrate ingress-nginx ./cluster --force --set vip.interface=eth0 --set vip.addresses=192.0.2.10 --set gossip.members=192.0.2.11,192.0.2.12`,
		RunE: f.run,
	}
	flags := cmd.Flags()
	flags.StringVar(&f.kubeconfig, "kubeconfig", "", "`file` with the credentials of the cluster to read")
	flags.StringVar(&f.Controller, "controller", "", "`[kind/]namespace/name` of the Deployment or DaemonSet, if there are several")
	flags.StringVarP(&f.namespace, "namespace", "n", "default", "`namespace` of the objects in files that name none")
	flags.StringArrayVar(&f.Set, "set", nil, "add a key to headgate.yaml as `key=value`, with lists separated by commas; may be given several times")
	flags.StringVar(&f.out, "out", "headgate-migration", "`folder` to write to")
	flags.BoolVar(&f.force, "force", false, "replace the files in that folder, and keep a backup of headgate.yaml")
	outputFlag(cmd, &f.output)
	return cmd
}

func (f *ingressNginxFlags) run(cmd *cobra.Command, paths []string) error {
	if err := f.check(paths); err != nil {
		return usageError(err)
	}
	f.Difference, f.Now = reference.Difference, time.Now()
	input := ingressnginx.NewInput()
	if err := readManifests(cmd, paths, func(name string, content []byte) { input.AddFile(name, content, f.namespace) }); err != nil {
		return usageError(err)
	}
	if f.kubeconfig != "" {
		if err := readInstallation(cmd.Context(), f.kubeconfig, input, f.Options); err != nil {
			return err
		}
	}
	report, err := ingressnginx.Migrate(input, f.Options)
	if err != nil {
		return usageError(err)
	}
	if err := f.write(report); err != nil {
		return &exitError{exitUnreachable, err}
	}
	err = printAs(cmd.OutOrStdout(), f.output, report, func(w io.Writer) error {
		_, err := fmt.Fprintf(w, "%s\n%s.\nWrote %s into %s.\n", report.Page().Text(), report.Page().Counts, strings.Join(migrationFiles(), ", "), f.out)
		return err
	})
	if err == nil && !report.Ready() {
		return &exitError{code: exitFailed}
	}
	return err
}

func migrationFiles() []string {
	return []string{"headgate.yaml", "rbac.yaml", "report.txt", "report.html"}
}

func (f *ingressNginxFlags) check(paths []string) error {
	if len(paths) == 0 && f.kubeconfig == "" {
		return errors.New("nothing to read: give --kubeconfig FILE, files or folders, or - for standard input")
	}
	if len(validation.IsDNS1123Label(f.namespace)) > 0 {
		return fmt.Errorf("--namespace %q: write a name such as ingress-nginx", f.namespace)
	}
	for _, name := range migrationFiles() {
		path := filepath.Join(f.out, name)
		if _, err := os.Lstat(path); err == nil && !f.force {
			return fmt.Errorf("%s %w: give --force to replace it, or another --out", path, setup.ErrExists)
		}
	}
	return nil
}

// readManifests hands add each file, and the manifests in each folder and below it.
func readManifests(cmd *cobra.Command, paths []string, add func(name string, content []byte)) error {
	for _, path := range paths {
		files, err := manifestsIn(path)
		if err != nil {
			return err
		}
		for _, file := range files {
			name, content, err := readFileOrStdin(cmd, file)
			if err != nil {
				return err
			}
			add(name, content)
		}
	}
	return nil
}

func (f *ingressNginxFlags) write(report *ingressnginx.Report) error {
	page, err := report.Page().HTML()
	if err != nil {
		return err
	}
	if _, err := setup.WriteConfig(filepath.Join(f.out, "headgate.yaml"), report.Config); err != nil {
		return err
	}
	for name, content := range map[string][]byte{"rbac.yaml": report.Roles, "report.txt": report.Page().Text(), "report.html": page} {
		if err := statefile.Write(filepath.Join(f.out, name), content, 0o644); err != nil {
			return fmt.Errorf("write %s: %w", name, err)
		}
	}
	return nil
}
