package snapshot

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// The names of headgate's own kind.
const (
	KindEdgePolicy = "EdgePolicy"
	PolicyGroup    = "headgate.io"
	PolicyVersion  = "v1alpha1"
	// PoliciesAnnotation lists the policies of an object.
	PoliciesAnnotation = ServicePrefix + "policies"
)

// EdgePolicy is a headgate.io/v1alpha1 EdgePolicy. It is kept without status and resource version, so that writing a status rebuilds nothing.
type EdgePolicy struct {
	Meta
	// Spec is JSON with sorted keys, and has the unknown fields, too. gateway/edgepolicy reads it.
	Spec json.RawMessage `json:"Spec"`
	// Misplaced are the unknown fields beside spec.
	Misplaced []string `json:"Misplaced,omitempty"`
	// Targets are read from fields such as targetRefs, which only the policies of other products have.
	Targets []PolicyTarget `json:"Targets,omitempty"`
}

// AllTargets returns Targets together with those of the draft.
func (p *EdgePolicy) AllTargets() []PolicyTarget {
	if draft, has := p.Draft.(*EdgePolicy); has {
		return slices.Concat(p.Targets, draft.Targets)
	}
	return p.Targets
}

// fromEdgePolicy takes any mapping: the CRD keeps unknown fields, so that a misplaced check is noticed.
func fromEdgePolicy(in *rawPolicy) (*EdgePolicy, error) {
	spec, err := json.Marshal((*in)["spec"])
	if err != nil {
		return nil, fmt.Errorf("spec: %w", err)
	}
	out := &EdgePolicy{Meta: specMeta(new(decodeLeniently[metav1.ObjectMeta]((*in)["metadata"]))), Spec: spec}
	for _, field := range slices.Sorted(maps.Keys(*in)) {
		if !slices.Contains([]string{"apiVersion", "kind", "metadata", "spec", "status"}, field) {
			out.Misplaced = append(out.Misplaced, field)
		}
	}
	fields, _ := (*in)["spec"].(map[string]any)
	kind := PolicyKind{onServices: true, onIngresses: true}
	out.Targets = append(kind.targets(fields), kind.targets(*in)...)
	return out, nil
}
