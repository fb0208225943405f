package acme

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"

	"headgate/api"
	"headgate/api/vipclient"
)

type managedInput struct {
	Name string `path:"name" doc:"The hostname, as shown in the list of certificates."`
}

type renewAllInput struct {
	Body struct {
		// Force also replaces the certificates that are valid and not yet due.
		Force bool `json:"force,omitempty"`
	}
}

type newAccountInput struct {
	Body AccountReplacement
}

type revokeInput struct {
	managedInput
	Body struct {
		// Reason is unspecified, keyCompromise, superseded or cessationOfOperation.
		Reason string `json:"reason,omitempty"`
	}
}

// m is nil while ACME is off.
func operations(m *Manager) []api.Operation {
	return []api.Operation{
		api.Write("renewCertificate", "POST /acme/certificates/{name}/renew",
			"Order the certificate of a name now. It does not wait for the CA.", m.handleRenew),
		api.Write("renewCertificates", "POST /acme/renew",
			"Order the certificates of all names that are pending or failing now. It does not wait for the CA.", m.handleRenewAll),
		api.Write("replaceACMEAccount", "POST /acme/new-account",
			"Register a new account with the CA, and use it on all hosts.", m.handleNewAccount),
		api.Write("revokeCertificate", "POST /acme/certificates/{name}/revoke",
			"Revoke the certificate of a name, and order another one.", m.handleRevoke),
		api.Write("importCertificate", "POST /acme/import",
			"Store a certificate that another program has obtained, on all hosts. ACME replaces it when it is due.", m.handleImport),
	}
}

func (m *Manager) handleRenew(ctx context.Context, in managedInput) (vipclient.Done, error) {
	if err := m.Renew(ctx, in.Name); err != nil {
		return vipclient.Done{}, apiError(err)
	}
	return vipclient.Done{Message: in.Name + " is ordered: see headgate certificates"}, nil
}

func (m *Manager) handleRenewAll(_ context.Context, in renewAllInput) (vipclient.Done, error) {
	if m == nil {
		return vipclient.Done{}, apiError(errDisabled)
	}
	scope := pendingOrFailing
	if in.Body.Force {
		scope = everyName
	}
	counts := m.renewAll(scope)
	return vipclient.Done{Message: fmt.Sprintf("names ordered: %d; waiting for the CA or a rate limit: %d; "+
		"valid and not replaced: %d; see headgate certificates", counts.ordered, counts.limited, counts.valid)}, nil
}

func (m *Manager) handleNewAccount(ctx context.Context, in newAccountInput) (vipclient.Done, error) {
	location, err := m.ReplaceAccount(ctx, in.Body)
	if err != nil {
		return vipclient.Done{}, apiError(err)
	}
	message := "the new account is " + oneLine(location) + "; failed orders are retried"
	if in.Body.DeactivateOld {
		message += "; the old account is deactivated"
	}
	return vipclient.Done{Message: message}, nil
}

func (m *Manager) handleRevoke(ctx context.Context, in revokeInput) (vipclient.Done, error) {
	reason, known := RevocationReasons()[cmp.Or(in.Body.Reason, "unspecified")]
	if !known {
		return vipclient.Done{}, api.Errorf(http.StatusBadRequest,
			"the reason is not known: write unspecified, keyCompromise, superseded or cessationOfOperation")
	}
	if err := m.Revoke(ctx, in.Name, reason); err != nil {
		return vipclient.Done{}, apiError(err)
	}
	return vipclient.Done{Message: "the certificate of " + in.Name + " is revoked, but is served until its replacement has been issued"}, nil
}

func apiError(err error) error {
	if errors.Is(err, ErrUnknown) {
		return api.Errorf(http.StatusNotFound, "%v", err)
	}
	return api.Errorf(http.StatusConflict, "%v", err)
}
