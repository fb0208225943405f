package workstation

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"headgate/cmd/headgate/cli"
	"headgate/migrate/metallb"
	"headgate/ops/manifestfiles"
	"headgate/sync/source/manifests"
)

func newMigrateMetalLB() *cobra.Command {
	output := cli.TextOutput
	cmd := &cobra.Command{
		Use:   "metallb FILE",
		Short: "Translate the address pools and BGP objects of MetalLB into headgate.yaml",
		Long: `metallb reads IPAddressPools, L2Advertisements, BGPAdvertisements, BGPPeers, BFDProfiles and Communities, or the ConfigMap
of a MetalLB before 0.13, from a file; - is standard input. It prints the sections loadBalancer and bgp for headgate.yaml,
and changes nothing. It prints no password. If the input also has the Services, comments say what will be different for
them. Services keep their addresses and their MetalLB annotations.

Exit codes:
  0  everything is translated
  1  something would not be served, such as a pool without an advertisement, or there is no pool
  3  invalid usage, or the file cannot be read`,
		Example: `  kubectl get ipaddresspools,l2advertisements,bgpadvertisements,bgppeers,bfdprofiles,communities,services ` +
			`-A -o yaml | headgate migrate metallb -
  headgate migrate metallb pools.yaml >> /etc/headgate/headgate.yaml`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return cli.UsageError(fmt.Errorf("pass exactly one file, or - for standard input; see '%s --help'", cmd.CommandPath()))
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			file, err := manifestfiles.ReadNamed(cmd.InOrStdin(), args[0])
			if err != nil {
				return cli.UsageError(err)
			}
			result, err := metallb.Translate(manifests.Decode(file.Name, file.Content))
			if err != nil {
				return cli.Failed(err)
			}
			err = cli.PrintAs(cmd.OutOrStdout(), output, result, func(w io.Writer) error {
				_, err := fmt.Fprint(w, result)
				return err
			})
			if err == nil && len(result.Lost) > 0 {
				return cli.Failed(fmt.Errorf("not everything would be served: %s", result.Lost[0]))
			}
			return err
		},
	}
	cli.AddOutputFlag(cmd, &output)
	return cmd
}
