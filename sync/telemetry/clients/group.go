package clients

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"slices"
	"time"

	"headgate/group"
	"headgate/sync/telemetry/traffic"
)

const (
	// listedEntries leaves room for all names that can have a share of 5 %.
	listedEntries = 20
	// sentEntries is larger, because a name that leads in the group may rank lower on one host.
	sentEntries = 40
	// fetchTimeout is the longest that an unresponsive host can delay the result.
	fetchTimeout = 1500 * time.Millisecond
)

// Measure is the kind of load by which clients are ranked.
type Measure string

// The measures.
const (
	ByRequests Measure = "requests"
	ByTime     Measure = "time" // the time that the pods have spent on the requests
)

// Query selects and ranks samples. Hosts send it to each other.
type Query struct {
	// Route has words that must all fit a route. A word is a hostname, or "namespace/name" of the route's object or Service.
	Route string `json:"route,omitempty"`
	// Service is "namespace/name". Unlike a word of Route, it never matches an object of that name.
	Service string  `json:"service,omitempty"`
	Minutes int     `json:"minutes"`
	By      Measure `json:"by"`
	// WholePaths is false for a reader who may see only the first segment of each path.
	WholePaths bool `json:"wholePaths"`
}

// Validate returns an error that begins with the name of the wrong field.
func (q Query) Validate() error {
	if q.Minutes != 1 && q.Minutes != 10 {
		return fmt.Errorf("minutes: %d is not available: write 1 or 10", q.Minutes)
	}
	if q.By != ByRequests && q.By != ByTime {
		return fmt.Errorf("by: %q is not known: write requests or time", q.By)
	}
	return nil
}

// Report names the busiest clients. All its figures are estimates. A list is empty if no name stands out.
type Report struct {
	Query
	// WindowSeconds is the period that the report covers. It is up to 10 s longer than Minutes, and shorter after the daemon's start.
	WindowSeconds float64 `json:"windowSeconds"`
	Requests      uint64  `json:"requests"`
	PodSeconds    float64 `json:"podSeconds"`
	// Addresses has IPv4 addresses and IPv6 /64s. Networks has /24s and /48s.
	Addresses  []Entry `json:"addresses"`
	Networks   []Entry `json:"networks"`
	UserAgents []Entry `json:"userAgents"`
	// Paths begin with their route's hostname. A name that ends in "…" stands for all paths below it that are not listed.
	Paths []Entry `json:"paths"`
	// Hosts lists the edge hosts that were asked, starting with this one.
	Hosts []Host `json:"hosts"`
}

// Entry is the load of one address, network, user agent or path. The shares run from 0 to 1.
type Entry struct {
	Name         string  `json:"name"`
	RequestShare float64 `json:"requestShare"`
	TimeShare    float64 `json:"timeShare"`
}

// Host is an edge host of the group.
type Host struct {
	Name string `json:"name"`
	// Unavailable says why its requests are missing from the report.
	Unavailable string `json:"unavailable,omitempty"`
}

// Group adds up the samples of all edge hosts. It contacts the others only when Report is called, and is safe for concurrent use.
type Group struct {
	Store   *Store
	Host    string
	Channel group.Channel
}

// Handler answers the queries of other hosts.
func (g *Group) Handler() http.Handler {
	return group.Handler(func(_ context.Context, request group.Message[Query]) group.Message[tally] {
		t, err := g.Store.tally(time.Now(), request.Head)
		if err != nil {
			return group.Message[tally]{Error: err.Error()}
		}
		return group.Message[tally]{Head: t.fitIntoMessage(request.Head.By)}
	})
}

// Clients choose the names, and JSON can make them six times as long, so only the encoded size is reliable.
func (t tally) fitIntoMessage(measure Measure) tally {
	for limit := sentEntries; ; limit = limit * 3 / 4 {
		for i, list := range t.Lists {
			t.Lists[i] = loads{}
			for _, name := range list.heaviest(limit, measure) {
				t.Lists[i][name] = list[name]
			}
		}
		if encoded, _ := json.Marshal(t); len(encoded) <= group.MaxBodyBytes { // An error shows when the message is sent.
			return t
		}
	}
}

// Report covers the whole group, or one host if onlyHost is set. The error wraps traffic.ErrUnknownHost if no live host has that name.
func (g *Group) Report(ctx context.Context, q Query, onlyHost string) (Report, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	others, membersErr := g.Channel.Members(ctx)
	names := append([]string{g.Host}, slices.Sorted(slices.Values(others))...)
	if onlyHost != "" {
		if !slices.Contains(names, onlyHost) {
			return Report{}, fmt.Errorf("%w: %q; write one of %v", traffic.ErrUnknownHost, onlyHost, names)
		}
		others = slices.DeleteFunc(others, func(name string) bool { return name != onlyHost })
	}
	results := group.CallHosts(ctx, others, group.NewCall[tally](g.Channel, q))
	if onlyHost == "" || onlyHost == g.Host {
		local, err := g.Store.tally(time.Now(), q)
		results = slices.Insert(results, 0, group.Result[tally]{Host: g.Host, Response: local, Err: err})
	}
	if membersErr != nil && onlyHost == "" {
		results = append(results, group.Result[tally]{Host: "the other hosts", Err: membersErr})
	}
	return merge(q, results), nil
}

func merge(q Query, results []group.Result[tally]) Report {
	report := Report{Query: q}
	sum := newTally()
	for _, result := range results {
		host := Host{Name: result.Host}
		if result.Err != nil {
			host.Unavailable = result.Err.Error()
		} else {
			sum.add(result.Response)
		}
		report.Hosts = append(report.Hosts, host)
	}
	report.WindowSeconds = math.Round(sum.Seconds)
	report.Requests, report.PodSeconds = uint64(math.Round(sum.Total.Requests.Sum)), roundToThousandths(sum.Total.PodSeconds.Sum)
	report.Addresses, report.Networks = sum.entries(addresses, q.By), sum.entries(networks, q.By)
	report.UserAgents, report.Paths = sum.entries(userAgents, q.By), sum.entries(paths, q.By)
	return report
}

func (t tally) entries(list int, measure Measure) []Entry {
	prominent := loads{}
	for name, l := range t.Lists[list] {
		if l.by(measure).standsOutOf(t.Total.by(measure)) {
			prominent[name] = l
		}
	}
	entries := []Entry{}
	for _, name := range prominent.heaviest(listedEntries, measure) {
		entries = append(entries, Entry{
			Name:         name,
			RequestShare: roundToThousandths(prominent[name].Requests.shareOf(t.Total.Requests)),
			TimeShare:    roundToThousandths(prominent[name].PodSeconds.shareOf(t.Total.PodSeconds)),
		})
	}
	return entries
}

func roundToThousandths(x float64) float64 { return math.Round(x*1000) / 1000 }
