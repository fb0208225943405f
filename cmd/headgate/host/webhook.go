package host

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"time"

	"github.com/spf13/cobra"
	"sigs.k8s.io/yaml"

	"headgate/cmd/headgate/cli"
	"headgate/component/webhook"
	"headgate/config"
	"headgate/ops/webhooksetup"
	"headgate/sync/assemble/routing"
)

const webhookExitCodes = `

Exit codes:
  0  the API server has called the webhook, and got a verdict
  1  the API server could not call the webhook, or the cluster cannot be read or written
  3  invalid usage or configuration`

type webhookFlags struct {
	kubeconfig, address, policy string
	kubeContext                 string
	print                       bool
	wait                        time.Duration
	output                      cli.OutputFormat
}

func newWebhook() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "webhook",
		Short: "Register the admission webhook, which refuses broken Ingresses, routes, Gateways and policies",
		Long: `The edge hosts serve the webhook on webhook.listen. These commands manage its two objects in the cluster: the
ValidatingWebhookConfiguration, and a Secret from which all hosts take the CA and the secret path. They need an
administrator's kubeconfig, which they find as kubectl does, and can run on any machine.`,
		Example: `  headgate webhook install --address 192.0.2.10:9443
  headgate webhook status`,
		Args: cobra.NoArgs,
		RunE: cli.NeedSubcommand,
	}
	cmd.AddCommand(newWebhookInstall(), newWebhookStatus(), newWebhookRotate(), newWebhookUninstall())
	return cmd
}

func (f *webhookFlags) setUpCommand(cmd *cobra.Command, run func(*cobra.Command, config.Config) error) *cobra.Command {
	cmd.Args = cobra.NoArgs
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		c, err := cli.LoadConfig(cmd, config.SourceOptional)
		if err != nil {
			return err
		}
		return run(cmd, c)
	}
	cli.AddConfigFlags(cmd)
	cmd.Flags().StringVar(&f.kubeconfig,
		"kubeconfig", "", "`file` with an administrator's credentials (default $KUBECONFIG or ~/.kube/config)")
	cli.AddContextFlag(cmd, &f.kubeContext)
	return cmd
}

func (f *webhookFlags) addProbeFlags(cmd *cobra.Command, defaultWait time.Duration) *cobra.Command {
	f.output = cli.TextOutput
	cmd.Flags().DurationVar(&f.wait, "wait", defaultWait, "how long to wait for the webhook to answer")
	cli.AddOutputFlag(cmd, &f.output)
	return cmd
}

func (f *webhookFlags) connectToCluster(cmd *cobra.Command, c config.Config) (*webhooksetup.Cluster, error) {
	secretRef, _ := config.ParseKey(c.Webhook.Secret) // validated when the configuration was loaded
	cluster, err := webhooksetup.Open(cmd.Context(), f.kubeconfig, f.kubeContext, secretRef)
	return cluster, cli.Failed(err)
}

func newWebhookInstall() *cobra.Command {
	f := &webhookFlags{}
	cmd := f.setUpCommand(&cobra.Command{
		Use:   "install",
		Short: "Register the webhook in the cluster, or print the registration",
		Long: `install creates a CA and a secret URL path, stores both objects in the cluster, and waits until the API server can
reach the webhook. If you run it again, it keeps the keys. It also keeps the address and the failure policy, unless
you pass new ones. If the configuration sets namespaces, only objects in those namespaces are validated.

The failure policy decides what happens while the webhook is unreachable. With Ignore, objects are stored without
validation. With Fail, nobody can create or change an EdgePolicy, Ingress, route or Gateway, even for another
controller. install sets Fail only after the webhook has responded.

--print writes both objects with new keys to standard output, and asks no cluster. Keep that output secret.` + webhookExitCodes,
		Example: `  headgate webhook install
  headgate webhook install --address edge.example.com:9443 --failure-policy Fail
  headgate webhook install --print | kubectl apply -f -`,
	}, f.install)
	cmd.Flags().StringVar(&f.address,
		"address", "", "`host:port` that the API server calls (default: webhook.listen, or the first VIP with that port)")
	cmd.Flags().StringVar(&f.policy, "failure-policy", "", "`policy` while the webhook does not answer: Ignore (the default) or Fail")
	cli.CompleteFlag(cmd, "failure-policy", "Ignore", "Fail")
	cmd.Flags().BoolVar(&f.print, "print", false, "print the objects as YAML instead of storing them")
	return f.addProbeFlags(cmd, 15*time.Second)
}

func (f *webhookFlags) install(cmd *cobra.Command, c config.Config) error {
	policy := webhooksetup.Policy(f.policy)
	if policy != "" && policy != webhooksetup.Ignore && policy != webhooksetup.Fail {
		return cli.UsageError(fmt.Errorf("--failure-policy %q: write Ignore or Fail", f.policy))
	}
	if f.address != "" {
		if err := webhook.CheckAddress(f.address); err != nil {
			return cli.UsageError(fmt.Errorf("--address: %w", err))
		}
	}
	if f.print {
		return f.printRegistration(cmd, c, cmp.Or(policy, webhooksetup.Ignore))
	}
	cluster, err := f.connectToCluster(cmd, c)
	if err != nil {
		return err
	}
	keys, err := cluster.Keys()
	if errors.Is(err, webhooksetup.ErrNotInstalled) {
		if keys, err = f.newKeys(c); err != nil {
			return err
		}
	} else if err != nil {
		return cli.Failed(err)
	}
	status, err := cluster.InstallAndTest(cmd.Context(), keys, webhooksetup.Installation{
		Address: f.address, Policy: policy, Namespaces: c.Namespaces, MaxWait: f.wait,
	})
	return f.printStatus(cmd, status, err)
}

// A returned error already carries its exit code.
func (f *webhookFlags) newKeys(c config.Config) (*webhook.Keys, error) {
	address := f.address
	listen, enabled := c.Webhook.Address()
	if address == "" && enabled {
		vips := routing.BuildOptions(c).VIPs
		if listen.Addr().IsUnspecified() && len(vips) > 0 {
			listen = netip.AddrPortFrom(vips[0], listen.Port())
		}
		address = listen.String()
	}
	if webhook.CheckAddress(address) != nil {
		return nil,
			cli.UsageError(errors.New(
				"the configuration has no address at which the API server can reach the webhook: give --address, such as 192.0.2.10:9443"))
	}
	keys, err := webhook.NewKeys(address, time.Now())
	return keys, cli.Failed(err)
}

func (f *webhookFlags) printRegistration(cmd *cobra.Command, c config.Config, policy webhooksetup.Policy) error {
	keys, err := f.newKeys(c)
	if err != nil {
		return err
	}
	secretRef, _ := config.ParseKey(c.Webhook.Secret) // validated when the configuration was loaded
	objects := []any{keys.Secret(secretRef), keys.Registration(secretRef.Name, c.Namespaces, policy)}
	list := map[string]any{"apiVersion": "v1", "kind": "List", "items": objects}
	return cli.PrintAs(cmd.OutOrStdout(), f.output, list, func(w io.Writer) error {
		for _, o := range objects {
			text, err := yaml.Marshal(o)
			if err == nil {
				_, err = fmt.Fprintf(w, "---\n%s", text)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

func (f *webhookFlags) printStatus(cmd *cobra.Command, status webhooksetup.Status, err error) error {
	if err != nil {
		return cli.Failed(err)
	}
	printText := cli.LinePrinter("the webhook is registered at %s with failurePolicy %s; its CA is valid until %s\n%s",
		status.Address, status.FailurePolicy, status.CAExpiry.Format(time.DateOnly), cmp.Or(status.Problem,
			"the API server can reach the webhook"))
	if err := cli.PrintAs(cmd.OutOrStdout(), f.output, status, printText); err != nil {
		return err
	}
	if status.Problem != "" {
		return &cli.ExitError{Code: cli.ExitFailed}
	}
	return nil
}

func newWebhookStatus() *cobra.Command {
	f := &webhookFlags{}
	cmd := f.setUpCommand(&cobra.Command{
		Use:   "status",
		Short: "Show whether the API server reaches the webhook",
		Long: `status shows the registration, and has the API server call the webhook by a dry run of an Ingress. That tests the VIP,
the firewall and the certificates together.` + webhookExitCodes,
		Example: `  headgate webhook status -o json`,
	}, func(cmd *cobra.Command, c config.Config) error {
		cluster, err := f.connectToCluster(cmd, c)
		if err != nil {
			return err
		}
		status, err := cluster.Status(cmd.Context(), f.wait)
		return f.printStatus(cmd, status, err)
	})
	return f.addProbeFlags(cmd, 0)
}

func newWebhookRotate() *cobra.Command {
	f := &webhookFlags{}
	cmd := f.setUpCommand(&cobra.Command{
		Use:   "rotate",
		Short: "Change the webhook's CA and secret path without an interruption",
		Long: `rotate moves on to the next CA and path, which hosts and API servers already accept. The former ones stay valid until
the next rotation. Serving certificates need no command: each host renews its own.` + webhookExitCodes,
		Example: `  headgate webhook rotate`,
	}, func(cmd *cobra.Command, c config.Config) error {
		cluster, err := f.connectToCluster(cmd, c)
		if err != nil {
			return err
		}
		if err := cluster.Rotate(cmd.Context(), time.Now()); err != nil {
			return cli.Failed(err)
		}
		status, err := cluster.Status(cmd.Context(), f.wait)
		return f.printStatus(cmd, status, err)
	})
	return f.addProbeFlags(cmd, 15*time.Second)
}

func newWebhookUninstall() *cobra.Command {
	f := &webhookFlags{}
	return f.setUpCommand(&cobra.Command{
		Use:   "uninstall",
		Short: "Remove the webhook's registration and keys from the cluster",
		Long: `uninstall deletes the ValidatingWebhookConfiguration and the Secret. It needs no edge host.

Exit codes:
  0  both objects were deleted
  1  the cluster cannot be read or written
  3  invalid usage or configuration`,
		Example: `  headgate webhook uninstall`,
	}, func(cmd *cobra.Command, c config.Config) error {
		cluster, err := f.connectToCluster(cmd, c)
		if err != nil {
			return err
		}
		if err := cluster.Uninstall(cmd.Context()); err != nil {
			return cli.Failed(err)
		}
		return cli.PrintAs(cmd.OutOrStdout(), cli.TextOutput, nil, cli.LinePrinter("the webhook is not registered any more"))
	})
}
