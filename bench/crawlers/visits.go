package main

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"
)

const (
	// headStart lets the crawlers fill the pods before the first person arrives.
	headStart = 5 * time.Second
	// patience is how long any client waits for a page with its style sheets.
	patience = 10 * time.Second

	crawlerPagesPerSecond = 3 * capacity
	regulars              = 10
	hostsPerSubnet        = 250
	acceptPage            = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"
)

type role int

const (
	crawler   role = iota
	returning      // one of the regulars, who have all been to the site before the crawlers
	newcomer
	program // git, a feed reader, a webhook or a form: whatever cannot wait on a page and ask again
)

type client struct {
	address, agent, accept     string
	keepsCookies, obeysRefresh bool
}

type visit struct {
	client
	at     time.Duration
	role   role
	method string // "" means GET
	pages  int    // only a crawler asks for more than one
}

// All of 10.244.0.0/16 is local in a benchmark's namespace. The pods have the subnets below 16.
func address(firstSubnet, n int) string {
	return fmt.Sprintf("10.244.%d.%d", firstSubnet+n/hostsPerSubnet, 1+n%hostsPerSubnet)
}

func crawlerAddress(n int) string { return address(64, n) }

func chrome(version int) string {
	return fmt.Sprintf("Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/%d.0.0.0 Safari/537.36", version)
}

func person(address string) client {
	return client{address: address, agent: chrome(150), accept: acceptPage, keepsCookies: true, obeysRefresh: true}
}

func regular(n int) client { return person(address(16, n%regulars)) }

func programVisit(serial int) visit {
	all := []visit{
		{client: client{agent: "git/2.47.0", accept: "*/*"}},
		{client: client{agent: "Mozilla/5.0 (compatible; Reader/2.2; +https://reader.example/)", accept: "application/atom+xml, text/html"}},
		{client: client{agent: "Payments/1.0 (+https://payments.example/)", accept: "*/*"}, method: http.MethodPost},
		{client: client{agent: chrome(150), accept: acceptPage}, method: http.MethodPost},
	}
	v := all[serial%len(all)]
	v.address = address(32, serial)
	return v
}

// visits returns everybody who comes to a site, in order. People and programs depend only on the seed, and not on the kind.
func (k kind) visits(seed uint64, period time.Duration) (all []visit) {
	add := func(who role, perSecond float64, from, until time.Duration, draw func(*rand.Rand, int) visit) {
		random := rand.New(rand.NewPCG(seed, uint64(who)))
		gap := func() time.Duration { return time.Duration(random.ExpFloat64() / perSecond * float64(time.Second)) }
		for serial, at := 0, from+gap(); at < until; serial, at = serial+1, at+gap() {
			v := draw(random, serial)
			v.at, v.role = at, who
			all = append(all, v)
		}
	}
	end := headStart + period
	add(crawler, crawlerPagesPerSecond/k.meanPages, 0, end+patience, k.draw) // The last person must not find the pods idle.
	add(returning, 1, headStart, end, func(_ *rand.Rand, n int) visit { return visit{client: regular(n)} })
	add(newcomer, 1, headStart, end, func(_ *rand.Rand, n int) visit { return visit{client: person(address(17, n))} })
	add(program, 2, headStart, end, func(_ *rand.Rand, n int) visit { return programVisit(n) })
	slices.SortStableFunc(all, func(a, b visit) int { return cmp.Compare(a.at, b.at) })
	return all
}
