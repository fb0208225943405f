package model

import (
	"fmt"
	"regexp"
	"strings"
)

// Firewall is how ModSecurity inspects the requests of a profile. The zero value inspects nothing.
type Firewall struct {
	Enabled   bool `json:"Enabled"`
	CoreRules bool `json:"CoreRules"` // the OWASP Core Rule Set
	Block     bool `json:"Block"`     // refuse what the rules find, instead of only logging it
	// TransactionID passed ParseTransactionID; "" leaves the ID to ModSecurity.
	TransactionID Template `json:"TransactionID"`
}

var transactionID = regexp.MustCompile(`^([A-Za-z0-9_.:-]|\$\{(request_id|req_id|http_x_request_id|host|remote_addr)\}){1,64}$`)

// ParseTransactionID reads a template that is safe to write into nginx.conf: ModSecurity needs the ID before any filter runs.
func ParseTransactionID(text string) (Template, error) {
	t, err := ParseTemplate(text)
	if err != nil || !transactionID.MatchString(string(t)) || !strings.Contains(string(t), "_id}") {
		return "", fmt.Errorf("%.40q is not a transaction ID; write $request_id, $req_id or $http_x_request_id, optionally with "+
			"$host, $remote_addr, letters, digits and _.:-", text)
	}
	return t, nil
}
