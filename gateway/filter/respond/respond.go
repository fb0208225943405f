// Package respond implements the EdgePolicy block "respond", which returns a fixed response instead of calling a backend.
package respond

import (
	"strconv"

	"headgate/gateway/filter"
	"headgate/gateway/problem"
	"headgate/internal/lazyregexp"
)

// Kind returns this filter's entry in the list of all filter kinds.
func Kind() filter.Kind {
	return filter.Kind{
		Prototype: Filter{},
		Access:    filter.NeverRestricts,
		Module:    "respond.handler",
		Policy:    filter.ReadsBlock("respond", readBlock),
	}
}

// Spec is the block as users write it, for example "respond: {status: 410, body: Gone}".
type Spec struct {
	Status      int    `json:"status" default:"200" doc:"The status code, from 200 to 599. For a redirect, use the RequestRedirect filter instead."`
	Body        string `json:"body" doc:"The response body: at most 4 KiB of text, which is sent unchanged."`
	ContentType string `json:"contentType" default:"text/plain" doc:"The media type of the body."`
}

func (Spec) Doc() string {
	return "Returns a fixed response to every request that passes access control, without contacting a pod. A rule that uses this block " +
		"needs no backendRefs."
}

// Filter is the fixed response, as it is pushed to the proxy.
type Filter struct {
	filter.Origin
	Status      int    `json:"status"`
	Body        string `json:"body" show:"plain"`
	ContentType string `json:"contentType" show:"plain"`
}

var mediaType = lazyregexp.New(`^[\w.+-]{1,64}/[\w.+-]{1,64}(;[ -~]{1,128})?$`)

func readBlock(b *filter.Block, spec *Spec) {
	const maxBodyBytes = 4 << 10
	status := spec.Status
	forbidsBody := status == 204 || status == 304
	switch {
	case status < 200 || status > 599:
		b.Refuse(".status", "%d is out of range; write from 200 to 599", status)
	case forbidsBody && spec.Body != "":
		b.Refuse(".body", "the status %d has no body; remove the field, or write another status", status)
	}
	b.CheckMaxLength(".body", len(spec.Body), maxBodyBytes)
	if !mediaType.MatchString(spec.ContentType) {
		b.Refuse(".contentType", `%s is not a media type; write one such as "application/json"`, problem.Quote(spec.ContentType))
	}
	b.Add(Filter{Origin: b.Origin, Status: spec.Status, Body: spec.Body, ContentType: spec.ContentType})
}

func (Filter) Kind() string { return "respond" }

func (Filter) AnswersAll() bool { return true }

func (f Filter) Describe() filter.Settings {
	return filter.Settings{}.
		Add("respond.status of "+f.Policy, strconv.Itoa(f.Status)).
		Add("respond.body of "+f.Policy, f.Body).
		AddWithDefault("respond.contentType of "+f.Policy, f.ContentType, "text/plain")
}
