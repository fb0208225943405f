package host

import (
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"headgate/api"
	"headgate/api/admin"
	"headgate/cmd/headgate/cli"
	"headgate/cmd/headgate/text"
	"headgate/ops/certificates"
)

const certificateExitCodes = `

Exit codes:
  0  done
  1  refused; the reason is printed
  2  the daemon does not respond, or this user has no access to it
  3  invalid usage or configuration`

func printCertificates(cmd *cobra.Command, format cli.OutputFormat) error {
	served, err := fetchList[certificates.Certificate](cmd, "/certificates")
	if err != nil {
		return err
	}
	status, err := callAPI[admin.Status](cmd, admin.Request{Path: "/status"})
	if err != nil {
		return err
	}
	result := struct {
		api.Page[certificates.Certificate]
		TLSDependencies []admin.TLSDependency `json:"tlsDependencies,omitempty"`
	}{served, status.TLSDependencies}
	return cli.PrintAs(cmd.OutOrStdout(), format, result, func(w io.Writer) error {
		return errors.Join(text.Certificates(w, served.Items), text.TLSDependencies(w, status.TLSDependencies))
	})
}

func newCertificates() *cobra.Command {
	output := cli.TextOutput
	cmd := &cobra.Command{
		Use:     "certificates",
		Short:   "List, import, renew and revoke certificates",
		Aliases: []string{"certs"},
		Long: `certificates lists the certificates that this host serves, with their hostnames, issuer and expiry date. For ACME
certificates, it also shows the next renewal. Hostnames whose certificate is pending or has failed are listed first,
with the reason.

A second table shows when the other things expire that routes need for TLS: client CAs, revocation lists, the CAs of
backends, the certificates shown to backends, and intermediates that expire before their leaf.` + certificateExitCodes,
		Example: `  headgate certificates
  headgate certificates -o json | jq '.items[] | select(.acme.state == "failing")'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return printCertificates(cmd, output) },
	}
	cli.AddConfigFlags(cmd, "runtime-dir")
	cli.AddOutputFlag(cmd, &output)
	body := new(struct {
		Reason string `json:"reason"`
	})
	revoke := certificateCommand(body, &cobra.Command{
		Use:               "revoke NAME",
		Short:             "Revoke the certificate of a name, and order another one",
		ValidArgsFunction: cli.CompleteArgs(hostnames),
		Long: "revoke has the CA revoke a certificate from ACME. If an object still asks for the name, " +
			"it gets a new certificate with a new key.",
		Example: "  headgate certificates revoke shop.example.com --reason keyCompromise",
	})
	revoke.Flags().StringVar(&body.Reason, "reason", "unspecified", "unspecified, keyCompromise, superseded or cessationOfOperation")
	cli.CompleteFlag(revoke, "reason", "unspecified", "keyCompromise", "superseded", "cessationOfOperation")
	cmd.AddCommand(newCertificatesRenew(), newCertificatesNewAccount(), revoke)
	cmd.AddCommand(newCertificatesImport())
	return cmd
}

func certificateCommand(body any, cmd *cobra.Command) *cobra.Command {
	output := cli.TextOutput
	cmd.Long += certificateExitCodes
	cmd.Args = cobra.ExactArgs(1)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		path := "/acme/certificates/" + url.PathEscape(strings.ToLower(args[0])) + "/" + cmd.Name()
		return printCall(cmd, output, admin.Request{Method: http.MethodPost, Path: path, Body: body}, printDoneMessage)
	}
	cli.AddConfigFlags(cmd, "runtime-dir")
	cli.AddOutputFlag(cmd, &output)
	return cmd
}
