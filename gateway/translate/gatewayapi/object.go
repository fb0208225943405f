package gatewayapi

import (
	"fmt"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// object implements claim.Object.
type object struct {
	kind string
	// orphan marks a claim that only carries a warning: its object leads to no GatewayClass.
	orphan bool
}

func newClaim(kind string, meta *snapshot.Meta) *claim.Claim {
	return &claim.Claim{Kind: kind, Meta: meta, Object: object{kind: kind}, Derived: true}
}

func (o object) Plural() string { return o.kind + "s" }

func (o object) RulesField() string {
	if o.kind == KindGateway || o.kind == KindListenerSet {
		return "spec.listeners"
	}
	return "spec.rules"
}

func (object) PathFields(at claim.Position) claim.PathFields {
	rule := fmt.Sprintf("spec.rules[%d]", at.Rule)
	return claim.PathFields{Whole: rule, Match: fmt.Sprintf("%s.matches[%d]", rule, at.Index), Service: rule + ".backendRefs", Port: rule + ".backendRefs"}
}

func (object) TLSFields(index int) claim.TLSFields {
	whole := fmt.Sprintf("spec.listeners[%d].tls", index)
	return claim.TLSFields{Whole: whole, Secret: whole + ".certificateRefs"}
}

// Setting is asked only about what the administrator has configured for all routes.
func (o object) Setting(string) claim.Setting {
	const name = "the gateway's configuration"
	return claim.Setting{Name: name, Title: name, Field: o.RulesField()}
}
