package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/bench/stage"
)

const pauseBetweenPages = 500 * time.Millisecond

// site is one kind of crawler behind one contender, with one seed. Its name is also its namespace, so sites share no counter.
type site struct {
	name         string
	kind         kind
	contender    string
	seed         int
	pods         []string
	proxyAddress string

	crawledPages atomic.Int64
	// crawledPerSecond and maxLag are set when the visits have ended.
	crawledPerSecond float64
	maxLag           time.Duration

	mu       sync.Mutex // guards attempts
	attempts map[role][]attempt
}

// attempt is the outcome of a visit. A failed one counts with the whole patience, or quick refusals would improve a median.
type attempt struct {
	served bool
	took   time.Duration
}

func (s *site) hostname() string { return s.name + ".test" }

func measure(ctx context.Context, st *stage.Stage, opts options) (all []*site, err error) {
	selected, err := selectKinds(opts.only)
	if err != nil {
		return nil, err
	}
	if opts.seeds < 1 || opts.parallel < 1 || opts.period < patience {
		return nil, fmt.Errorf("-seeds and -parallel must be at least 1, and -for at least %s", patience)
	}
	for number, c := range contenders() {
		first := len(all)
		for _, k := range selected {
			for seed := range opts.seeds {
				all = append(all, newSite(k, c, seed, len(all)))
			}
		}
		if err := c.start(ctx, st, opts, number, all[first:]); err != nil {
			return nil, err
		}
	}
	// The contenders of one kind and seed follow each other, so that they meet about the same load on the machine.
	slices.SortStableFunc(all, func(a, b *site) int { return cmp.Or(a.seed-b.seed, strings.Compare(a.kind.key, b.kind.key)) })
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(opts.parallel)
	for _, s := range all {
		group.Go(func() error { return s.run(ctx, opts.period) })
	}
	return all, group.Wait()
}

func newSite(k kind, c contender, seed, number int) *site {
	name := strings.ReplaceAll(fmt.Sprintf("%s-%s-%d", k.key, c.key, seed), "_", "-")
	s := &site{name: name, kind: k, contender: c.key, seed: seed, attempts: map[role][]attempt{}}
	for i := range podsPerSite {
		s.pods = append(s.pods, address(0, number*podsPerSite+i)+":8080")
	}
	return s
}

func (s *site) run(ctx context.Context, period time.Duration) error {
	ctx, stop := context.WithCancel(ctx)
	var crawlers sync.WaitGroup
	defer crawlers.Wait()
	defer stop()
	for _, pod := range s.pods {
		if err := servePod(ctx, pod, &s.crawledPages); err != nil {
			return err
		}
	}
	regularsByAddress, err := s.introduceRegulars(ctx)
	if err != nil {
		return err
	}
	start := time.Now()
	visits := s.kind.visits(uint64(s.seed), period)
	isCrawler := func(v visit) bool { return v.role == crawler }
	browserOf := func(v visit) browser {
		if b, isRegular := regularsByAddress[v.address]; isRegular {
			return b
		}
		return newBrowser(v.client, s.proxyAddress, s.hostname())
	}
	crawlers.Go(func() {
		play(ctx, start, slices.DeleteFunc(slices.Clone(visits), func(v visit) bool { return !isCrawler(v) }),
			func(v visit) { crawl(ctx, browserOf(v), v) })
	})
	s.maxLag = play(ctx, start, slices.DeleteFunc(slices.Clone(visits), isCrawler), func(v visit) { s.attempt(ctx, browserOf(v), v) })
	s.crawledPerSecond = float64(s.crawledPages.Load()) / time.Since(start).Seconds()
	return ctx.Err()
}

// play begins each visit at its time, and waits until all have ended. It returns the longest delay of a beginning.
func play(ctx context.Context, start time.Time, visits []visit, run func(visit)) (maxLag time.Duration) {
	var running sync.WaitGroup
	defer running.Wait()
	for _, v := range visits {
		if stage.Wait(ctx, v.at-time.Since(start)) != nil {
			break
		}
		maxLag = max(maxLag, time.Since(start)-v.at)
		running.Go(func() { run(v) })
	}
	return maxLag
}

// introduceRegulars also proves that the site works without crawlers.
func (s *site) introduceRegulars(ctx context.Context) (map[string]browser, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	byAddress := map[string]browser{}
	for n := range regulars {
		c := regular(n)
		byAddress[c.address] = newBrowser(c, s.proxyAddress, s.hostname())
		if !byAddress[c.address].view(ctx) {
			return nil, errors.New(s.name + " does not serve a page even without crawlers")
		}
	}
	return byAddress, nil
}

func crawl(ctx context.Context, b browser, v visit) {
	for page := range v.pages {
		pageCtx, cancel := context.WithTimeout(ctx, patience)
		b.load(pageCtx, http.MethodGet, fmt.Sprintf("%s%d-%d", crawledPrefix, v.at, page))
		cancel()
		if stage.Wait(ctx, pauseBetweenPages) != nil {
			return
		}
	}
}

func (s *site) attempt(ctx context.Context, b browser, v visit) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	start := time.Now()
	outcome := attempt{took: patience}
	if v.role == program {
		outcome.served = b.load(ctx, v.method, "/service")
	} else {
		outcome.served = b.view(ctx)
	}
	if outcome.served {
		outcome.took = time.Since(start)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.attempts[v.role] = append(s.attempts[v.role], outcome)
}
