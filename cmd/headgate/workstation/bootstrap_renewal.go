package workstation

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"headgate/config"
	"headgate/internal/shell"
	"headgate/ops/clustersetup"
)

// onlyAsksForTokens reports whether the command line has --out, and no flag that chooses rights.
func (f *bootstrapFlags) onlyAsksForTokens(cmd *cobra.Command) bool {
	choosesRights := []string{
		"all-namespaces", "companions", "config", "endpoints-only", "gateway-api", "gateway-services", "minimal", "namespaces",
		"no-status-policy", "prune", "secrets", "set",
	}
	return f.out != "" && !slices.ContainsFunc(choosesRights, cmd.Flags().Changed)
}

// prepareRenewal leaves the roles as they are, because all earlier tokens would get the added rights too.
func (f *bootstrapFlags) prepareRenewal(
	ctx context.Context, report io.Writer, cluster *clustersetup.Cluster, plan clustersetup.Plan,
) error {
	leftOut, err := cluster.ApplyWithoutRoles(ctx, plan)
	if err != nil || !leftOut {
		return err
	}
	_, err = fmt.Fprintf(report, "%-10s a run that only creates tokens does not add these rights; if the hosts need them, run: %s\n",
		"NOTE", f.commandThatAdds(plan))
	return err
}

func (f *bootstrapFlags) commandThatAdds(plan clustersetup.Plan) string {
	command := "headgate bootstrap"
	add := func(flag, value string) {
		if value != "" {
			command += " --" + flag + " " + shell.Quote(value)
		}
	}
	add("kubeconfig", f.adminKubeconfig)
	add("context", f.kubeContext)
	if f.roles.account != defaultAccount {
		add("service-account", f.roles.account)
	}
	if plan.Class != config.Default().IngressClass {
		add("ingress-class", plan.Class)
	}
	add("namespaces", strings.Join(plan.Roles.Namespaces, ","))
	if plan.Roles.EndpointsOnly {
		command += " --endpoints-only"
	}
	return command
}
