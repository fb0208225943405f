package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

const blockedNames = "GPTBot|ClaudeBot|Amazonbot"

// kind is a way of crawling.
type kind struct {
	key string
	// remedy is what docs/applications/crawlers.md advises against this kind.
	remedy settings
	// wins is set if no setting of the benchmark stops this kind, so that it has no budget.
	wins bool
	// meanPages is how many pages a visit asks for on average.
	meanPages float64
	// draw returns the crawler's visit with the given serial number, without its time.
	draw func(random *rand.Rand, serial int) visit
}

func kinds() []kind {
	queue, crowd := settings{fairQueue: true}, settings{fairQueue: true, crowd: true}
	return []kind{
		{key: "two_eager", remedy: queue, meanPages: 1, draw: eager(2)},
		{key: "six_eager", remedy: queue, meanPages: 1, draw: eager(6)},
		{key: "named", remedy: settings{fairQueue: true, blockNames: true}, meanPages: 1, draw: named},
		{key: "swarm", remedy: crowd, meanPages: 2, draw: swarm(client{})},
		{key: "swarm_cookies", remedy: crowd, meanPages: 2, draw: swarm(client{keepsCookies: true})},
		{key: "swarm_refresh", remedy: crowd, wins: true, meanPages: 2, draw: swarm(client{keepsCookies: true, obeysRefresh: true})},
		{key: "swarm_no_browser", remedy: crowd, wins: true, meanPages: 2, draw: swarm(client{agent: "Go-http-client/1.1"})},
	}
}

func selectKinds(keys string) (selected []kind, err error) {
	all := kinds()
	if keys == "" {
		return all, nil
	}
	for key := range strings.SplitSeq(keys, ",") {
		i := slices.IndexFunc(all, func(k kind) bool { return k.key == key })
		if i < 0 {
			return nil, fmt.Errorf("-only: %q is no kind of crawler: see bench/crawlers/kinds.go", key)
		}
		selected = append(selected, all[i])
	}
	return selected, nil
}

func eager(addresses int) func(*rand.Rand, int) visit {
	return func(random *rand.Rand, _ int) visit {
		return visit{pages: 1, client: client{address: crawlerAddress(random.IntN(addresses)), agent: "Wget/1.21", accept: "*/*"}}
	}
}

func named(random *rand.Rand, _ int) visit {
	names := strings.Split(blockedNames, "|")
	agent := "Mozilla/5.0 (compatible; " + names[random.IntN(len(names))] + "/1.0; +https://crawler.example/)"
	return visit{pages: 1, client: client{address: crawlerAddress(random.IntN(hostsPerSubnet)), agent: agent, accept: acceptPage}}
}

// swarm gives each visit an address of its own, and a browser's name unless the template has one.
func swarm(template client) func(*rand.Rand, int) visit {
	return func(random *rand.Rand, serial int) visit {
		c := template
		c.address, c.accept = crawlerAddress(serial), acceptPage
		if c.agent == "" {
			c.agent = chrome(120 + random.IntN(30))
		}
		return visit{pages: 1 + random.IntN(3), client: c}
	}
}
