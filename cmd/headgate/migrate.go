package main

import "github.com/spf13/cobra"

func newMigrate() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "migrate",
		Short:   "Move from ingress-nginx, MetalLB or keepalived, or translate Ingresses",
		Long:    "migrate reads the configuration of another product, prints that of headgate, and says what will be different. It changes nothing.",
		Example: "  headgate migrate ingress-nginx --kubeconfig ~/.kube/config\n  headgate migrate metallb pools.yaml",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(newMigrateIngressNginx(), newMigrateIngress(), newMigrateMetalLB(), newMigrateKeepalived())
	return cmd
}
