package config

import (
	"fmt"
	"regexp"
)

// DefaultPolicy gives an EdgePolicy to all Ingresses and routes of some namespaces, to single targets, or to the objects that
// name the foreign access control that it replaces. docs/reference/adoption.md describes the last two.
type DefaultPolicy struct {
	Use        string     `mapstructure:"use" yaml:"use,omitempty" json:"Use"`
	Namespaces []string   `mapstructure:"namespaces" yaml:"namespaces,flow,omitempty" json:"Namespaces"` // nil means all
	Targets    []string   `mapstructure:"targets" yaml:"targets,flow,omitempty" json:"Targets"`
	Replaces   []Replaced `mapstructure:"replaces" yaml:"replaces,flow,omitempty" json:"Replaces"`
}

var namespacePattern = regexp.MustCompile(`^[a-z0-9*-]{1,63}$`)

func (v *checker) policies(list []DefaultPolicy) { v.policiesAt("policies", list) }

func (v *checker) policiesAt(listKey string, list []DefaultPolicy) {
	for i, p := range list {
		key := fmt.Sprintf("%s[%d]", listKey, i)
		if p.Use != "" || len(p.Replaces) == 0 {
			v.match(key+".use", p.Use, objectKey, "the name of an EdgePolicy: write namespace/name")
		}
		v.each(key+".namespaces", p.Namespaces, namespacePattern, "a namespace: write its name, or a pattern such as team-*")
	}
}
