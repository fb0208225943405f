// Package replica stores this host's copy of the ACME data that all gateway hosts share: accounts, certificates, and the state of orders.
// Merging copies gives the same result in any order, so the hosts converge without coordination (see docs/design/acme.md).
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

// Record holds the ACME data of one host name, or one account. It is immutable once a Store has it. Issued and State are merged
// separately, so that a failed order on one host cannot overwrite a certificate from another host.
type Record struct {
	// Name is a host name. For an account, it is "account " followed by the URL of the CA.
	Name   string `json:"name"`
	Issued Issued `json:"issued,omitzero"`
	State  State  `json:"state,omitzero"`

	leaf   *x509.Certificate // the parsed first certificate of Issued.Chain, or nil
	digest string
}

// Issued is a certificate with its private key. For an account, it has only the key.
type Issued struct {
	// Number increases with each certificate of the name, and the highest number wins a merge. It is at least the Unix time of the order,
	// so that it still increases if a host has lost the previous record.
	Number int64 `json:"number"`
	// By is the gateway host that ordered the certificate, and CA is the URL of the ACME directory.
	By string `json:"by"`
	CA string `json:"ca"`
	// Chain and Key are in PEM.
	Chain []byte `json:"chain,omitempty"`
	Key   Key    `json:"key"`
}

// Imported is the value of Issued.CA for a certificate that another program has ordered. Issued.By is then the host that has imported it.
const Imported = "an import"

// Key is a private key. It prints as "[redacted]", so that it cannot leak into logs.
type Key []byte

func (Key) String() string   { return "[redacted]" }
func (Key) GoString() string { return "[redacted]" }

// State tracks the orders and the renewal of a name. All times are by the CA's clock.
type State struct {
	// The next three fields decide, in this sequence, which of two states wins a merge.

	// CertificateNumber is the Issued.Number of the certificate that the writing host had. It is compared first, so that a state which
	// knows a newer certificate always wins.
	CertificateNumber int64  `json:"after,omitempty"`
	Version           int    `json:"version"` // increases with each edit
	Writer            string `json:"writer"`
	// Namespace is the Kubernetes namespace that requested the last order, which began at Started.
	Namespace string    `json:"namespace,omitempty"`
	Started   time.Time `json:"started,omitzero"`
	// IsRenewal is set if the name already had a certificate when that order began.
	IsRenewal bool `json:"renewal,omitempty"`
	// LockHolder is the host whose order is in progress, or "". Every host must be able to respond to the Challenge of that order.
	LockHolder string    `json:"ordering,omitempty"`
	Challenge  Challenge `json:"challenge,omitzero"`
	// RenewAt is the planned time of renewal. It applies only while the certificate's Number equals RenewFor.
	RenewAt  time.Time `json:"renewAt,omitzero"`
	RenewFor int64     `json:"of,omitempty"`
	// RenewalForced is set if the administrator requested the renewal. The CA's suggested time then does not override RenewAt.
	RenewalForced bool `json:"forced,omitempty"`
	// Failure is the error of the last order, and Failures counts the consecutive failures. FailedCA is the URL of the CA at which they
	// happened, and RetryAt is the end of the backoff.
	Failure  string    `json:"failure,omitempty"`
	Failures int       `json:"failures,omitempty"`
	FailedCA string    `json:"failedAt,omitempty"`
	RetryAt  time.Time `json:"retryAt,omitzero"`

	// Add new fields only at the end, so that hosts with different releases converge. A release drops the fields that it does not know. An old
	// and a new host can therefore hold two forms of one state:
	//
	//	old host: {"version":3,"writer":"edge1"}
	//	new host: {"version":3,"writer":"edge1","failureLink":"https://ca.test/1"}
	//
	// The short form must win the merge, because the old host cannot store the long one. It does win: compareStates breaks the tie by
	// comparing the bytes, and the first difference is "}" against ",", where "}" is the higher byte.

	// FailureLink is a link from the CA's error that only the administrator may see. Failure, which tenants read, leaves it out.
	FailureLink string        `json:"failureLink,omitempty"`
	FailedWith  Circumstances `json:"failedWith,omitzero"`
	// EarliestRetry is when the CA's limits allow another order. A failed order normally waits until RetryAt. If the user fixes DNS or a
	// setting, it waits only until EarliestRetry.
	EarliestRetry time.Time `json:"earliestRetry,omitzero"`
	// ValidationsFullAt is when the CA's token bucket for failed validations of this name will be full again.
	ValidationsFullAt time.Time `json:"validationsFullAt,omitzero"`
	// FirstIssued is when the name got a certificate that the CA counts as new, and not as a renewal.
	FirstIssued time.Time `json:"firstIssued,omitzero"`
}

// Circumstances describe the situation in which an order has failed.
type Circumstances struct {
	// These hashes show later whether the user has changed something.
	SettingsHash  string `json:"settings,omitempty"`  // of the settings of the host that ordered
	AddressesHash string `json:"addresses,omitempty"` // of the name's addresses in DNS
	// PointedHere is set if those addresses belonged to the gateway.
	PointedHere bool `json:"pointedHere,omitempty"`
	// CABusy is set if the CA was unavailable or had reached a rate limit, so that the name itself was not at fault.
	CABusy bool `json:"caBusy,omitempty"`
}

// Challenge is an http-01 or tls-alpn-01 challenge.
type Challenge struct {
	Type             string `json:"type"`
	Token            string `json:"token"`
	KeyAuthorization string `json:"keyAuthorization"`
}

func (r *Record) Leaf() *x509.Certificate { return r.leaf }

func (r *Record) Digest() string { return r.digest }

// FileName returns the name of the file or Kubernetes Secret that stores the record with the given name.
func FileName(name string) string { return "acme-" + filter.Hash([]byte(name)) }

func (r *Record) Encode() []byte {
	text, _ := json.Marshal(r) // cannot fail for this type
	return text
}

// Parse is the inverse of Encode. It rejects a certificate that could not be served. It hides JSON errors, because they could quote
// the private key.
func Parse(text []byte) (*Record, error) {
	r := new(Record)
	if json.Unmarshal(text, r) != nil || r.Name == "" {
		return nil, errors.New("it is not a valid ACME record")
	}
	return r, r.finalize()
}

func (r *Record) finalize() error {
	r.digest = filter.Hash(r.Encode())
	if r.leaf != nil || len(r.Issued.Chain) == 0 {
		return nil
	}
	pair, err := tls.X509KeyPair(r.Issued.Chain, r.Issued.Key)
	if err == nil && !slices.Contains(pair.Leaf.DNSNames, r.Name) {
		err = errors.New("it belongs to another hostname")
	}
	if err != nil {
		return fmt.Errorf("the certificate of %q cannot be used: %w", r.Name, err)
	}
	r.leaf = pair.Leaf
	return nil
}

// merge returns ours itself if nothing changes.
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
	merged.digest = filter.Hash(merged.Encode())
	if merged.digest == ours.digest {
		return ours
	}
	return &merged
}

// The encoded bytes are only a tie-breaker, so that all hosts make the same choice.
func compareStates(a, b State) int {
	encodedA := (&Record{State: a}).Encode()
	encodedB := (&Record{State: b}).Encode()
	return cmp.Or(
		cmp.Compare(a.CertificateNumber, b.CertificateNumber),
		cmp.Compare(a.Version, b.Version),
		cmp.Compare(a.Writer, b.Writer),
		bytes.Compare(encodedA, encodedB))
}

// The key is only a tie-breaker, so that all hosts make the same choice.
func compareIssued(a, b *Record) int {
	return cmp.Or(cmp.Compare(a.Issued.Number, b.Issued.Number), bytes.Compare(a.Issued.Key, b.Issued.Key))
}
