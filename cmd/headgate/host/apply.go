package host

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"headgate/api"
	"headgate/api/admin"
	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/text"
	"headgate/internal/boundedfile"
	"headgate/ops/apply"
	"headgate/sync/source/manifests"
	"headgate/sync/source/manifeststore"
	"headgate/sync/source/pluginfile"
)

const exitCodesOfChanges = `

Exit codes:
  0  the proxy serves the change, or there was nothing to change
  1  refused; or stored, but not yet confirmed by the proxy; the reason is printed
  2  the daemon does not respond, or this user has no access to it
  3  invalid usage or configuration`

type changeFlags struct {
	output        cli.OutputFormat
	dryRun, force bool
	ifVersion     int
}

func (f *changeFlags) addTo(cmd *cobra.Command) *cobra.Command {
	f.output = cli.TextOutput
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "check and show the change, without making it")
	cmd.Flags().BoolVar(&f.force, "force", false, "make the change even if it causes errors, such as a missing Service")
	cmd.Flags().IntVar(&f.ifVersion, "if-version", 0,
		"make the change only if the manifest is at this `version`; 0 means that it must not exist yet")
	return withCallFlags(cmd, &f.output)
}

func (f *changeFlags) send(cmd *cobra.Command, request admin.Request, query url.Values) error {
	query.Set("dryRun", strconv.FormatBool(f.dryRun))
	query.Set("force", strconv.FormatBool(f.force))
	request.Path += "?" + query.Encode()
	// An explicit --if-version=0 requires that the manifest does not exist.
	if f.ifVersion != 0 {
		request.Header = http.Header{"If-Match": {manifeststore.Version{Version: f.ifVersion}.ETag()}}
	} else if cmd.Flags().Changed("if-version") {
		request.Header = http.Header{"If-None-Match": {"*"}}
	}
	result, err := callAPI[apply.Result](cmd, request)
	if err != nil {
		return err
	}
	if err := cli.PrintResult(cmd.OutOrStdout(), f.output, result, text.Applied); err != nil {
		return err
	}
	if !result.Served && !result.DryRun {
		return cli.Failed(errors.New("the change is stored, but the proxy has not confirmed it yet: see 'headgate status'"))
	}
	return nil
}

func manifestPath(args []string, file string) (string, error) {
	stem := strings.TrimSuffix(filepath.Base(file), filepath.Ext(file))
	name := strings.ToLower(stem)
	fileHasNoName := file == "" || file == "-" || strings.HasPrefix(file, "/dev/") // such as /dev/stdin
	if len(args) > 0 {
		name = args[0]
	} else if fileHasNoName {
		return "", cli.UsageError(errors.New("the manifest has no name: give one as an argument, such as shop"))
	}
	if filepath.Ext(file) == pluginfile.Extension {
		name = strings.TrimSuffix(name, pluginfile.Extension) + pluginfile.Extension
	}
	if err := manifeststore.CheckName(name); err != nil {
		return "", cli.UsageError(err)
	}
	return "/manifests/" + name, nil
}

// singleFileFlag is the value of -f. It rejects a second -f instead of silently replacing the first.
type singleFileFlag string

func (f *singleFileFlag) String() string { return string(*f) }
func (*singleFileFlag) Type() string     { return "file" }

func (f *singleFileFlag) Set(path string) error {
	if *f != "" {
		return errors.New("a manifest must be a single file: run the command once for each file")
	}
	*f = singleFileFlag(path)
	return nil
}

func (f *singleFileFlag) read(stdin io.Reader) ([]byte, error) {
	switch *f {
	case "":
		return nil, errors.New("nothing to apply: give -f FILE")
	case "-":
		return boundedfile.ReadAll("standard input", stdin, manifests.MaxFileBytes)
	}
	return boundedfile.Read(f.String(), manifests.MaxFileBytes)
}

func newApply() *cobra.Command {
	var flags changeFlags
	var file singleFileFlag
	cmd := &cobra.Command{
		Use:   "apply [NAME] -f FILE",
		Short: "Store a manifest on this host and serve it",
		Long: `apply sends a file of Kubernetes objects to the daemon on this host. The daemon stores it under NAME, which defaults
to the file name without its extension. If a manifest with that name exists, it is replaced, and objects that are
missing from the new file are removed.

The file is checked as a whole, together with everything else that is served. If it has an error, nothing changes.
Otherwise apply prints what changed, and returns when the proxy serves it. 'headgate rollback' undoes it.

You can use apply in addition to a cluster or a folder, or on its own (set standalone in the configuration). Nothing
is sent to the cluster or to other hosts, so run the command on each host.

A file whose name ends in .lua is a plugin, and is stored under that name. Only root and the daemon's user may change one.` +
			exitCodesOfChanges,
		Example: `  headgate apply -f shop.yaml
  headgate apply -f shop.yaml --dry-run
  headgate apply -f tenant.lua
  kustomize build . | headgate apply shop -f -`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			content, err := file.read(cmd.InOrStdin())
			if err != nil {
				return cli.UsageError(err)
			}
			path, err := manifestPath(args, file.String())
			if err != nil {
				return err
			}
			query := url.Values{}
			extension := filepath.Ext(file.String())
			if file == "-" { // Standard input has no file name, so the NAME argument decides.
				extension = filepath.Ext(path)
			}
			if extension == pluginfile.Extension {
				query.Set("plugin", "true")
			}
			return flags.send(cmd, admin.Request{Method: http.MethodPut, Path: path, Body: api.YAML(content)}, query)
		},
	}
	cmd.Flags().VarP(&file, "filename", "f", "`file` in YAML or JSON, or a plugin; - is standard input")
	return flags.addTo(cmd)
}

func newDelete() *cobra.Command {
	var flags changeFlags
	var file singleFileFlag
	var purge, ignoreNotFound bool
	cmd := &cobra.Command{
		Use:               "delete NAME",
		Short:             "Stop serving an applied manifest",
		ValidArgsFunction: cli.CompleteArgs(itemNames("/manifests")),
		Long: `delete removes all objects of a manifest at once; lossGuard does not delay that. It is refused if another applied
manifest needs one of them. 'headgate rollback' brings the manifest back.` + exitCodesOfChanges,
		Example: `  headgate delete shop
  headgate delete -f shop.yaml --purge`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			path, err := manifestPath(args, file.String())
			if err != nil {
				return err
			}
			return flags.send(cmd, admin.Request{Method: http.MethodDelete, Path: path},
				url.Values{"purge": {strconv.FormatBool(purge)}, "ignoreNotFound": {strconv.FormatBool(ignoreNotFound)}})
		},
	}
	cmd.Flags().VarP(&file, "filename", "f", "take NAME from the name of this `file`")
	cmd.Flags().BoolVar(&ignoreNotFound, "ignore-not-found", false, "succeed if there is no such manifest")
	cmd.Flags().BoolVar(&purge, "purge", false, "also remove the earlier versions, with their Secrets, from the disk")
	return flags.addTo(cmd)
}

func newRollback() *cobra.Command {
	var flags changeFlags
	var to uint
	cmd := &cobra.Command{
		Use:               "rollback NAME",
		Short:             "Serve an earlier version of an applied manifest",
		ValidArgsFunction: cli.CompleteArgs(itemNames("/manifests")),
		Long: `rollback restores an earlier version of a manifest, including its Secrets. It also works after 'headgate delete'. A
rollback creates a new version, so a second rollback undoes the first. The last 10 versions are kept.` + exitCodesOfChanges,
		Example: `  headgate rollback shop
  headgate get shop --history
  headgate rollback shop --to 3`,
		Args: cli.RequireArgs("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			path, err := manifestPath(args, "")
			if err != nil {
				return err
			}
			return flags.send(cmd, admin.Request{Method: http.MethodPost, Path: path + "/rollback"}, url.Values{"to": {fmt.Sprint(to)}})
		},
	}
	cmd.Flags().UintVar(&to, "to", 0, "`version` to return to (default: the one before the current)")
	return flags.addTo(cmd)
}

func newGet() *cobra.Command {
	output := cli.TextOutput
	var history bool
	var version uint
	cmd := &cobra.Command{
		Use:               "get [NAME]",
		Short:             "List the applied manifests, or print one",
		ValidArgsFunction: cli.CompleteArgs(itemNames("/manifests")),
		Long: `get lists the manifests that 'headgate apply' has stored on this host. With a name it prints the objects of that one,
without comments and without the values of Secrets.` + exitCodesOfCalls,
		Example: `  headgate get
  headgate get shop --history
  headgate get shop --version 3`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			needsName := history || version != 0
			if len(args) == 0 && !needsName {
				return printList(cmd, output, "/manifests", text.Versions)
			}
			path, err := manifestPath(args, "")
			if err != nil {
				return err
			}
			if history {
				return printList(cmd, output, path+"/versions", text.Versions)
			}
			err = printCall(cmd, output, admin.Request{Path: fmt.Sprintf("%s?version=%d", path, version)}, text.Manifest)
			if command := commandForKind(args[0]); err != nil && command != "" {
				return fmt.Errorf("%w\nget prints only applied manifests; to see what is served, run 'headgate %s'", err, command)
			}
			return err
		},
	}
	cmd.Flags().BoolVar(&history, "history", false, "list the versions of the manifest")
	cmd.Flags().UintVar(&version, "version", 0, "print this earlier `version`")
	cmd.MarkFlagsMutuallyExclusive("history", "version")
	return withCallFlags(cmd, &output)
}

// commandForKind returns the command that a user of kubectl means by "get KIND", or "".
func commandForKind(kind string) string {
	switch kind {
	case "ing", "ingress", "ingresses", "routes", "httproute", "httproutes", "grpcroute", "grpcroutes":
		return "routes"
	case "svc", "service", "services":
		return "services"
	case "pods", "endpoints", "backends":
		return "backends"
	case "gateway", "gateways":
		return "gateways"
	case "certs", "certificates":
		return "certificates"
	}
	return ""
}
