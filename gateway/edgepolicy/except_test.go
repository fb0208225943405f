package edgepolicy

import (
	"strings"
	"testing"

	"headgate/gateway/filter"
	"headgate/gateway/filter/blocktest"
)

func TestExceptionWithInvalidClientsIsRejected(t *testing.T) {
	for clients, want := range map[string]string{
		`[]`:                    "spec.except[0].clients: the list is empty",
		`null`:                  "spec.except[0].clients",
		`["10.0.0.0/8", "DE"]`:  `spec.except[0].clients[1]: "DE" is not an IP address or a network`,
		`["0.0.0.0/0", "::/0"]`: "the networks contain every IP address",
	} {
		// The block "maintenance" serves as the policy's access check.
		policy := readPolicy(`{"maintenance": {}, "except": [{"path": "/a", "clients": ` + clients + `}]}`)
		if got := blocktest.FormatProblems(policy.Problems); !policy.Invalid || !strings.Contains(got, want) {
			t.Errorf("%s: invalid: %t\n%swant %q", clients, policy.Invalid, got, want)
		}
	}
}

func TestExceptionWithClientsDoesNotExemptOtherClients(t *testing.T) {
	policy := readPolicy(
		`{"maintenance": {}, "except": [{"clients": ["10.0.0.0/8"]}, {"clients": ["192.0.2.7"], "path": "/a", "methods": ["get"]}]}`)
	origin := filter.Origin{Except: policy.Exceptions}
	if got := origin.Exceptions(); got != "from 10.0.0.0/8; GET /a from 192.0.2.7" {
		t.Errorf("the exceptions are described as %q", got)
	}
	if policy.Exempts("/a") { // asks whether the path is exempt for all clients
		t.Error("the path counts as public")
	}
	// A reader that ignored the JSON field "from", which holds the client IPs, would exempt every client. So the JSON also has the
	// method "", which matches no request.
	for _, exception := range policy.Exceptions {
		if encoded := string(filter.Encode(exception)); !strings.Contains(encoded, `"methods":[""],"from":{`) {
			t.Errorf("the exception is pushed as %s", encoded)
		}
	}
}
