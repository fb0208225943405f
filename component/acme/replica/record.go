// Package replica holds this host's copy of what the edge hosts know about ACME: accounts, certificates, and orders that are under way or
// have failed. Copies are merged in any order and give the same result (docs/design/0040-acme.md). Package acme decides what to order.
package replica

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"headgate/gateway/filter"
)

// Record is never changed once a Store has it. Its two parts are merged separately, so that no failed order replaces a certificate.
type Record struct {
	// Name is a host name, or for an account "account " and the URL of its CA.
	Name   string `json:"name"`
	Issued Issued `json:"issued,omitzero"`
	State  State  `json:"state,omitzero"`

	leaf   *x509.Certificate
	digest string
}

// Issued is a key, and unless it is that of an account, its certificate.
type Issued struct {
	// Number grows with each certificate of the name. It is at least the Unix time of the order, because a host may have lost its count.
	Number int64 `json:"number"`
	// By is the host that has ordered it, and CA the URL of the directory.
	By string `json:"by"`
	CA string `json:"ca"`
	// Chain and Key are in PEM.
	Chain []byte `json:"chain,omitempty"`
	Key   Key    `json:"key"`
}

// Imported is Issued.CA of a certificate that another program has ordered. Issued.By is then the host that has imported it.
const Imported = "an import"

// Key is not printed.
type Key []byte

func (Key) String() string   { return "[redacted]" }
func (Key) GoString() string { return "[redacted]" }

// State is what happens to a name. Its times are those of the CA's clock.
type State struct {
	// After, Version and Writer order the states of a name. After is the number of the certificate that the writer had, so a
	// certificate ends the orders and failures of all hosts that lacked it.
	After   int64  `json:"after,omitempty"`
	Version int    `json:"version"`
	Writer  string `json:"writer"`
	// Namespace has asked for the last order, which began at Started.
	Namespace string    `json:"namespace,omitempty"`
	Started   time.Time `json:"started,omitzero"`
	// Renewal is set if the name had a certificate then.
	Renewal bool `json:"renewal,omitempty"`
	// Ordering is the host whose order is under way, and Challenge what all hosts have to answer for it.
	Ordering  string    `json:"ordering,omitempty"`
	Challenge Challenge `json:"challenge,omitzero"`
	// RenewAt holds for the certificate with the number Of.
	RenewAt time.Time `json:"renewAt,omitzero"`
	Of      int64     `json:"of,omitempty"`
	// Forced keeps the CA from postponing RenewAt.
	Forced bool `json:"forced,omitempty"`
	// Failure says why the last orders failed, and Failures how many. They were sent to FailedAt, a CA.
	Failure  string    `json:"failure,omitempty"`
	Failures int       `json:"failures,omitempty"`
	FailedAt string    `json:"failedAt,omitempty"`
	RetryAt  time.Time `json:"retryAt,omitzero"`

	// Release 0.3 drops the fields below. Keep new fields at the end: the shorter copy then wins in compareStates, on all hosts alike.

	// FailureLink is a link from the CA's error that only the administrator may see. Failure, which tenants read, leaves it out.
	FailureLink string        `json:"failureLink,omitempty"`
	FailedWith  Circumstances `json:"failedWith,omitzero"`
	// EarliestRetry is when the CA's limits allow another order. A change of the circumstances brings RetryAt forward to this time.
	EarliestRetry time.Time `json:"earliestRetry,omitzero"`
	// ValidationsFullAt is when the CA's allowance of failed validations for this name is complete again.
	ValidationsFullAt time.Time `json:"validationsFullAt,omitzero"`
	// FirstIssued is when the name got a certificate that the CA counts as new, and not as a renewal.
	FirstIssued time.Time `json:"firstIssued,omitzero"`
}

// Circumstances describe the situation in which an order has failed.
type Circumstances struct {
	// Settings is a hash of the settings of the host that ordered, and Addresses a hash of the name's addresses in DNS.
	Settings  string `json:"settings,omitempty"`
	Addresses string `json:"addresses,omitempty"`
	// PointedHere is set if those addresses belonged to the gateway.
	PointedHere bool `json:"pointedHere,omitempty"`
	// CABusy is set if the CA was unavailable or had reached a rate limit, so that the name itself was not at fault.
	CABusy bool `json:"caBusy,omitempty"`
}

// Challenge is one of the types http-01 and tls-alpn-01.
type Challenge struct {
	Type             string `json:"type"`
	Token            string `json:"token"`
	KeyAuthorization string `json:"keyAuthorization"`
}

// Leaf is nil without a certificate.
func (r *Record) Leaf() *x509.Certificate { return r.leaf }

// Digest differs between records that differ.
func (r *Record) Digest() string { return r.digest }

// FileName is the same for all versions of a record. It is a valid name for a Secret.
func FileName(name string) string { return "acme-" + filter.Hash([]byte(name)) }

// Encode writes what Parse reads.
func (r *Record) Encode() []byte {
	text, _ := json.Marshal(r) // it has no type that could fail
	return text
}

// Parse refuses a certificate that could not be served. The error holds no byte of the text.
func Parse(text []byte) (*Record, error) {
	r := new(Record)
	if json.Unmarshal(text, r) != nil || r.Name == "" {
		return nil, errors.New("it is not a record of ACME")
	}
	return r, r.seal()
}

func (r *Record) seal() error {
	r.digest = filter.Hash(r.Encode())
	if r.leaf != nil || len(r.Issued.Chain) == 0 {
		return nil
	}
	pair, err := tls.X509KeyPair(r.Issued.Chain, r.Issued.Key)
	if err == nil && !slices.Contains(pair.Leaf.DNSNames, r.Name) {
		err = errors.New("it is made for another name")
	}
	if err != nil {
		return fmt.Errorf("the certificate of %q cannot be used: %w", r.Name, err)
	}
	r.leaf = pair.Leaf
	return nil
}

// merge returns ours itself if theirs has nothing newer.
func merge(ours, theirs *Record) *Record {
	if ours == nil {
		return theirs
	}
	merged := *ours
	if compareIssued(theirs, ours) > 0 {
		merged.Issued = theirs.Issued
		merged.leaf = theirs.leaf
	}
	if compareStates(theirs.State, ours.State) > 0 {
		merged.State = theirs.State
	}
	if merged.digest = filter.Hash(merged.Encode()); merged.digest == ours.digest {
		return ours
	}
	return &merged
}

func compareStates(a, b State) int {
	return cmp.Or(cmp.Compare(a.After, b.After), cmp.Compare(a.Version, b.Version), cmp.Compare(a.Writer, b.Writer),
		bytes.Compare((&Record{State: a}).Encode(), (&Record{State: b}).Encode()))
}

// compareIssued prefers the later certificate. The key only makes the choice the same on all hosts.
func compareIssued(a, b *Record) int {
	return cmp.Or(cmp.Compare(a.Issued.Number, b.Issued.Number), bytes.Compare(a.Issued.Key, b.Issued.Key))
}
