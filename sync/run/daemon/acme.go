package daemon

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/compose"
	"headgate/gateway/problem"
	"headgate/sync/api"
	"headgate/sync/api/admin"
	"headgate/sync/api/vipclient"
	"headgate/sync/assemble"
	"headgate/sync/component/acme"
	"headgate/sync/component/acme/secrets"
	"headgate/sync/gossip"
	"headgate/sync/reconcile"
)

// openACME leaves d.acme nil while ACME is off. A daemon that only explains orders nothing.
func (d *daemon) openACME() (err error) {
	c := d.config
	if !c.ACME.Enabled() || d.private {
		return nil
	}
	cfg := acme.Config{
		ACME: c.ACME, Host: d.hostName(), Dir: d.paths.ACME, Source: d.overlay, SetTokens: d.control.SetTokens, Socket: d.paths.ACMESocket,
		Resolver: c.DNS.Servers, Addresses: d.publicAddresses, UserAgent: "headgate/" + d.base.Version, Now: time.Now, Log: d.log.With("component", "acme"),
	}
	if c.InGroup() {
		cfg.Group = vipclient.Group{Paths: vipclient.PathsOf(c), Topic: gossip.ACME}
	}
	if d.source.client != nil {
		cfg.Cluster = secrets.New(c.ACME.SecretNamespace, d.source.client)
	}
	if d.acme, err = acme.New(cfg); err == nil {
		d.metrics.Include(func(context.Context) admin.Collector { return d.acme })
	}
	return err
}

func (d *daemon) runACME(ctx context.Context) error {
	if d.acme == nil {
		return idle(ctx)
	}
	return d.acme.Run(ctx)
}

// objects is the source of the loop.
func (d *daemon) objects() reconcile.Source {
	if d.acme == nil {
		return d.overlay
	}
	return d.acme
}

// publicAddresses are those that DNS may have for a host of this gateway.
func (d *daemon) publicAddresses() []netip.Addr {
	own, _ := assemble.OwnAddresses() // they only decide about a hint
	options := &d.inForce.Load().options
	all := slices.Concat(own, options.VIPs, options.PublicAddresses)
	if r := d.loop.Status().Result; r != nil && r.Model.Gateways != nil {
		all = append(all, r.Model.Gateways.Addresses...)
	}
	return all
}

// withACME replaces the problems of the Secrets that ACME has made by those of the objects that have asked for them.
func withACME(m *acme.Manager, r *compose.Result) *compose.Result {
	if m == nil {
		return r
	}
	issued := func(p problem.Problem) bool { return p.Object.Namespace == claim.IssuedNamespace }
	if slices.ContainsFunc(r.Problems, issued) {
		r = new(*r)
		r.Problems = slices.DeleteFunc(slices.Clone(r.Problems), issued)
	}
	return assemble.WithProblems(r, m.Problems())
}

type managedInput struct {
	Name string `path:"name" doc:"The host name, as the list has it."`
}

type revokeInput struct {
	managedInput
	Body struct {
		// Reason is unspecified, keyCompromise, superseded or cessationOfOperation.
		Reason string `json:"reason,omitempty"`
	}
}

func (d *daemon) acmeOperations() []api.Operation {
	return []api.Operation{
		api.Write("renewCertificate", "POST /acme/certificates/{name}/renew", "Order the certificate of a name now. It does not wait for the CA.",
			func(ctx context.Context, in managedInput) (vipclient.Done, error) {
				return vipclient.Done{Message: in.Name + " is ordered: see headgate certificates"}, acmeError(d.acme.Renew(ctx, in.Name))
			}),
		api.Write("revokeCertificate", "POST /acme/certificates/{name}/revoke", "Revoke the certificate of a name, and order another one.",
			func(ctx context.Context, in revokeInput) (vipclient.Done, error) {
				reason, known := acme.Reasons()[cmp.Or(in.Body.Reason, "unspecified")]
				if !known {
					return vipclient.Done{}, api.Errorf(http.StatusBadRequest, "the reason is not known: write unspecified, keyCompromise, superseded or cessationOfOperation")
				}
				done := vipclient.Done{Message: "the certificate of " + in.Name + " is revoked, and is served until the next one is there"}
				return done, acmeError(d.acme.Revoke(ctx, in.Name, reason))
			}),
	}
}

func acmeError(err error) error {
	if errors.Is(err, acme.ErrUnknown) {
		return withStatus(http.StatusNotFound, err)
	}
	return withStatus(http.StatusConflict, err)
}
