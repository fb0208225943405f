package host

import (
	"context"

	"github.com/spf13/cobra"

	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/text"
	"headgate/config"
	"headgate/ops/doctor"
)

func newCheck() *cobra.Command {
	return checkCommand(&cobra.Command{
		Use:     "check",
		Short:   "Check the configuration and this host",
		Aliases: []string{"validate"},
		Long: `check tests everything that the daemon needs. For each fault it prints the command that fixes it. It covers:

  - the configuration: all errors at once, and which changed keys need a reload or a restart
  - nginx with its Lua modules and files, whether nginx accepts the configuration, and whether a trial worker serves
  - the addresses and ports to listen on, and which processes use them
  - privileges, folders and their modes, disk space, limits of open files
  - the kubeconfig and when its credentials expire, the API server with its version and clock, and each permission
  - the manifests, and the name servers
  - which paths fail closed with this version, because their access control cannot be enforced

'headgate doctor' tests all of this and the network around the host, too.

Nothing is changed, and no secret is shown. Run it as the daemon's user: other users cannot run all checks.

Exit codes:
  0  no check failed; there may be warnings
  1  a check failed
  3  invalid usage`,
		Example: `  headgate check
  headgate check --config ./headgate.yaml
  headgate check -o json | jq '.lines[] | select(.verdict == "fail")'`,
	}, doctor.Run)
}

func checkCommand(cmd *cobra.Command, checks func(context.Context, doctor.Subject) doctor.Report) *cobra.Command {
	output := cli.TextOutput
	cmd.Args = cobra.NoArgs
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		report, err := runCheck(cmd, checks)
		if err != nil {
			return err
		}
		failedChecks := report.Count(doctor.Fail)
		return cli.PrintWithFaults(cmd, output, report, text.Checks, failedChecks)
	}
	cli.AddAllConfigFlags(cmd)
	cli.AddOutputFlag(cmd, &output)
	return cmd
}

func runCheck(cmd *cobra.Command, checks func(context.Context, doctor.Subject) doctor.Report) (doctor.Report, error) {
	overrides, err := cli.FlagOverrides(cmd)
	if err != nil {
		return doctor.Report{}, cli.UsageError(err)
	}
	file := cmd.Flag("config").Value.String()
	c, err := config.DetectHost().Load(file, overrides, config.SourceRequired)
	if err == nil {
		err = config.CheckEnvironment()
	}
	if err != nil {
		return doctor.InvalidConfigReport(err), nil
	}
	if file == "" {
		file = config.DefaultFile
	}
	c = withActiveHome(cmd, c)
	subject := doctor.Subject{Config: c, ConfigFile: file, Version: cli.Version(), Host: doctor.LocalHost()}
	return checks(cmd.Context(), subject), nil
}
