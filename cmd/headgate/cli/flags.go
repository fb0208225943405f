package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"headgate/config"
)

type keyFlag struct{ name, key, usage string }

// keyFlags lists the keys that have a flag of their own. --set covers all keys.
func keyFlags() []keyFlag {
	return []keyFlag{
		{name: "kubeconfig", key: "kubeconfig", usage: "`file` with the credentials of the cluster to read"},
		{name: "manifests", key: "manifests", usage: "`folder` of manifests to read instead of a cluster; may be given several times"},
		{name: "standalone", key: "standalone", usage: "read neither a cluster nor a folder: serve what 'headgate apply' stores"},
		{name: "namespaces", key: "namespaces", usage: "`namespaces` to read, separated by commas; no others are read"},
		{name: "ingress-class", key: "ingressClass", usage: "`name` of the Ingress class to serve"},
		{name: "proxy-mode", key: "proxy.mode", usage: "`mode`: external (systemd runs nginx) or managed (this daemon does)"},
		{name: "stop-proxy-with-daemon", key: "proxy.stopWithDaemon", usage: "stop nginx when the daemon stops (only with --proxy-mode managed)"},
		{name: "state-dir", key: "stateDir", usage: "`folder` of files that must survive a reboot"},
		{name: "runtime-dir", key: "runtimeDir", usage: "`folder` of sockets, nginx.conf and temporary files"},
		{name: "log-level", key: "log.level", usage: "`level`: debug, info, warn or error"},
		{name: "log-format", key: "log.format", usage: "`format`: text, json or journal"},
	}
}

// AddAllConfigFlags adds --config, --set and all flags of keyFlags to a command.
func AddAllConfigFlags(cmd *cobra.Command) {
	names := make([]string, 0, len(keyFlags()))
	for _, f := range keyFlags() {
		names = append(names, f.name)
	}
	AddConfigFlags(cmd, names...)
}

// AddConfigFlags adds --config, --set and the named flags of keyFlags to a command.
func AddConfigFlags(cmd *cobra.Command, names ...string) {
	flags := cmd.Flags()
	flags.String("config", "", "configuration `file` (default "+config.DefaultFile+", which may be missing)")
	flags.StringArray("set", nil, "set a configuration key as `key=value`, with lists separated by commas; may be given several times")
	for _, f := range keyFlags() {
		if !slices.Contains(names, f.name) {
			continue
		}
		switch f.name {
		case "manifests":
			flags.StringArray(f.name, nil, f.usage)
		case "stop-proxy-with-daemon", "standalone":
			flags.Bool(f.name, false, f.usage)
		case "proxy-mode", "log-level", "log-format":
			flags.String(f.name, "", f.usage)
			registerCompletion(cmd, f.name, func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
				return choicesOf(f.key), cobra.ShellCompDirectiveNoFileComp
			})
		default:
			flags.String(f.name, "", f.usage)
		}
	}
}

// AddContextFlag adds --context to a command that has --kubeconfig.
func AddContextFlag(cmd *cobra.Command, name *string) {
	cmd.Flags().StringVar(name, "context", "", "`name` of the kubeconfig's context to use (default: its current context)")
	registerCompletion(cmd, "context", completeContexts)
}

// AddContextFlagForNamedFile is AddContextFlag for a command that does not look for a kubeconfig as kubectl does.
func AddContextFlagForNamedFile(cmd *cobra.Command, name *string) {
	AddContextFlag(cmd, name)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if *name != "" && !cmd.Flags().Changed("kubeconfig") {
			return UsageError(errors.New("--context needs a kubeconfig file: add --kubeconfig ~/.kube/config"))
		}
		return nil
	}
}

// LoadConfig merges the configuration file, the environment and the flags. need says whether the configuration must name a source of
// objects, such as a cluster.
func LoadConfig(cmd *cobra.Command, need config.SourceRequirement) (config.Config, error) {
	overrides, err := FlagOverrides(cmd)
	if err != nil {
		return config.Config{}, UsageError(err)
	}
	file := cmd.Flag("config").Value.String()
	c, err := config.DetectHost().Load(file, overrides, need)
	if err != nil {
		return config.Config{}, UsageError(fmt.Errorf("configuration:\n%w", err))
	}
	return c, nil
}

// FlagOverrides returns the configuration keys that the user has set with --set or with one of the keyFlags.
func FlagOverrides(cmd *cobra.Command) ([]config.Override, error) {
	var overrides []config.Override
	flags := cmd.Flags()
	sets, err := flags.GetStringArray("set")
	if err != nil {
		return nil, fmt.Errorf("read --set: %w", err)
	}
	for _, s := range sets {
		key, value, found := strings.Cut(s, "=")
		if !found {
			return nil, fmt.Errorf("--set %s: write key=value, such as --set proxy.workerProcesses=2", s)
		}
		overrides = append(overrides, config.Override{Flag: "--set", Key: key, Value: value})
	}
	for _, f := range keyFlags() {
		if !flags.Changed(f.name) {
			continue
		}
		var value any = flags.Lookup(f.name).Value.String()
		if f.name == "manifests" { // the only one of these flags whose value is a list
			if value, err = flags.GetStringArray(f.name); err != nil {
				return nil, fmt.Errorf("read --manifests: %w", err)
			}
		}
		overrides = append(overrides, config.Override{Flag: "--" + f.name, Key: f.key, Value: value})
	}
	return overrides, nil
}

// HasConfigFile reports whether the command reads a configuration file, either from --config or from the default path.
func HasConfigFile(cmd *cobra.Command) bool {
	if cmd.Flag("config").Value.String() != "" {
		return true
	}
	_, err := os.Stat(config.DefaultFile)
	return !errors.Is(err, fs.ErrNotExist)
}
