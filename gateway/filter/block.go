package filter

import (
	"fmt"
	"reflect"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/units"
)

// BlockReader parses one block of an EdgePolicy. A block is a top-level field of the policy's spec, such as "cache".
type BlockReader struct {
	Name string
	Spec reflect.Type // the Go type into which the block is decoded
	// value is the block as ParseJSON returns it.
	Read func(b *Block, value any)
}

// ReadsBlock returns a BlockReader that decodes the block into a Spec (see Block.Decode). It calls read only if decoding succeeds.
func ReadsBlock[Spec any](name string, read func(*Block, *Spec)) BlockReader {
	return BlockReader{Name: name, Spec: reflect.TypeFor[Spec](), Read: func(b *Block, value any) {
		var spec Spec
		if list, isList := value.([]any); isList && len(list) == 0 {
			b.Refuse("", "the list is empty; write an entry, or remove the field")
			return
		}
		if ok := b.Decode("", value, &spec); ok {
			read(b, &spec)
		}
	}}
}

// Origin identifies the policy that a filter, or an entry of a filter, comes from. It is embedded in the values that the daemon sends
// ("pushes") to the proxy as JSON.
type Origin struct {
	// Policy is "namespace/name".
	Policy string `json:"policy" show:"plain" stored:"no"`
	// Except lists the requests that are exempt from the policy's checks.
	Except []Exception `json:"except,omitzero"`
	// Owner is set for checks only. It decides when the check runs.
	Owner Owner `json:"owner,omitzero" stored:"no"`
	// Stored is the name under which a large entry is pushed once, or "" for a small entry. Each route then has only the name and the
	// fields with the tag stored:"no".
	Stored string `json:"-"`
}

// Owner says who has attached a policy to a route. The checks of the configuration run first, and those of the route last.
type Owner uint8

// The numbers must match lua/headgate/route/access.lua, except for OwnerRoute. That is the zero value, so it is omitted from the JSON, and
// the proxy takes a missing owner to be the route.
const (
	OwnerRoute Owner = iota
	OwnerConfiguration
	OwnerGateway
	OwnerListenerSet
)

func (o Owner) String() string {
	switch o {
	case OwnerConfiguration:
		return "the configuration"
	case OwnerGateway:
		return "the Gateway"
	case OwnerListenerSet:
		return "the ListenerSet"
	default:
		return "the route"
	}
}

// Exception names requests that the checks of a policy let through. They must match all of its fields.
type Exception struct {
	Host string `json:"host,omitzero" show:"plain"`
	Path string `json:"path,omitzero" show:"plain"`
	// Methods lists the exempt HTTP methods, and is nil for all methods.
	//
	// If From is set, Methods is always [NoMethod], and the real list is From.Methods. Stored states have this shape. A reader
	// that ignored From would otherwise take "GET from 10.0.0.0/8" for "GET from anywhere".
	Methods []string `json:"methods,omitzero" show:"plain"`
	// From limits the exception to some client IPs. It is nil for all clients.
	From *ExemptClients `json:"from,omitzero"`
}

// NoMethod is a placeholder that matches no request's method.
const NoMethod = ""

// ExemptClients restricts an Exception to some client IPs.
type ExemptClients struct {
	// Addresses is the name of the pushed list of networks, and Summary shows its first entries to people.
	Addresses string `json:"addresses" show:"plain"`
	Summary   string `json:"summary" show:"plain"`
	// Methods is nil for all methods.
	Methods []string `json:"methods,omitzero" show:"plain"`
}

// Block is the cursor with which a block of a policy is parsed. It stands for one position, such as spec.cache, and collects the resulting
// filters and problems. The field argument of its methods is relative to that position: ".ttl", "[0].jwt", or "" for the position itself.
type Block struct {
	Origin Origin
	Field  string
	Policy *snapshot.Meta
	*Outcome
}

// Outcome is the result of parsing a block. All positions within the block share it.
type Outcome struct {
	Filters  []Filter
	Problems []problem.Problem
	Invalid  bool
	// MayHideAccessCheck is set by an error that may come from a misplaced or misspelled access check. For example, the unknown field
	// "alow" may have been meant as "allow".
	MayHideAccessCheck bool
	// AdmitsAnonymous is set by a check that an anonymous client can pass, such as a deny-list.
	AdmitsAnonymous bool
}

// NewBlock begins a block of a policy.
func NewBlock(policy *snapshot.Meta, field string) *Block {
	return &Block{Origin: Origin{Policy: policy.String()}, Field: field, Policy: policy, Outcome: &Outcome{}}
}

func (b *Block) At(format string, args ...any) *Block {
	inner := *b
	inner.Field += fmt.Sprintf(format, args...)
	return &inner
}

// Add gives the routes of the policy a filter. A block may add several, of different kinds.
func (b *Block) Add(f Filter) { b.Filters = append(b.Filters, f) }

// Refuse reports a field that makes the policy invalid. The message says what is wrong, and what to write instead.
func (b *Block) Refuse(field, format string, args ...any) {
	const maxProblems = 8
	// Limit the number of problems, but always record the first error, even after many warnings.
	isFirstError := !b.Invalid
	if isFirstError || len(b.Problems) < maxProblems {
		b.Problems = append(b.Problems, b.problem(field, problem.InvalidPolicy, fmt.Sprintf(format, args...)))
	}
	b.Invalid = true
}

func (b *Block) Warn(field, message string) {
	b.Problems = append(b.Problems, b.problem(field, problem.DoubtfulInput, message).AsWarning())
}

func (b *Block) problem(field string, reason problem.Reason, message string) problem.Problem {
	return problem.New(problem.ObjectOf(snapshot.KindEdgePolicy, b.Policy), b.Field+field, reason, message)
}

// Setting returns a reference to a field, so that a filter can report problems about it after parsing, such as a missing Secret.
func (b *Block) Setting(field string) claim.Setting {
	return claim.Setting{Name: b.Field + field, Title: b.Field + field, Field: b.Field + field}
}

// Ref names a Secret or ConfigMap in the namespace of the policy.
func (b *Block) Ref(name string) claim.Ref {
	return claim.Ref{Namespace: b.Policy.Namespace, Name: name}
}

// Duration parses a duration such as "30s" or "7d", and checks that it is from low to high. It returns 0 for "" or after an error.
func (b *Block) Duration(field, text string, low, high time.Duration) time.Duration {
	return parseInRange(b.At("%s", field), text, low, high, units.ParseDuration, units.FormatDuration)
}

// Size parses a size such as "32MiB", and checks that it is from low to high bytes. It returns 0 for "" or after an error.
func (b *Block) Size(field, text string, low, high int64) int64 {
	return parseInRange(b.At("%s", field), text, low, high, units.ParseSize, units.FormatSize)
}

func parseInRange[T ~int64](b *Block, text string, low, high T, parse func(string) (T, error), format func(T) string) T {
	if text == "" {
		return 0
	}
	value, err := parse(text)
	if err != nil {
		b.Refuse("", "%v", err)
		return 0
	}
	if value < low || value > high {
		b.Refuse("", "%s is out of range; write from %s to %s", problem.Quote(text), format(low), format(high))
		return 0
	}
	return value
}

func (b *Block) CheckMaxLength(field string, length, maxLength int) {
	if length > maxLength {
		b.Refuse(field, "its length is %d; write at most %d", length, maxLength)
	}
}

func (b *Block) CheckToken(field, text string) {
	if !tokenPattern.MatchString(text) {
		b.Refuse(field, `%s is not a valid name; write letters, digits and "-"`, problem.Quote(text))
	}
}
