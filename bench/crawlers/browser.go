package main

import (
	"context"
	"net/http"
	"net/http/cookiejar"
	"strconv"
	"time"

	"headgate/bench/stage"
	"headgate/test/kit/httpclient"
)

// browser is a client on one site. It opens a connection for each request.
type browser struct {
	http         httpclient.Client
	origin       string
	obeysRefresh bool
}

func newBrowser(c client, proxyAddress, hostname string) browser {
	b := browser{origin: "http://" + hostname, obeysRefresh: c.obeysRefresh}
	b.http = httpclient.Client{HTTP: proxyAddress, From: c.address, Header: []string{"User-Agent: " + c.agent, "Accept: " + c.accept}}
	if c.keepsCookies {
		b.http.Jar, _ = cookiejar.New(nil) // It cannot fail.
	}
	return b
}

// load reports whether the application has answered the request.
func (b browser) load(ctx context.Context, method, path string, header ...string) bool {
	request := httpclient.Request{Method: method, URL: b.origin + path, Header: header}
	if method == http.MethodPost {
		request.Body = "a=1"
	}
	for {
		got := b.http.Do(ctx, request)
		if got.Err != nil {
			return false
		}
		seconds, err := strconv.Atoi(got.Header.Get("Refresh"))
		if err != nil || !b.obeysRefresh {
			return got.Status == http.StatusOK && got.Body == applicationBody
		}
		if stage.Wait(ctx, time.Duration(seconds)*time.Second) != nil {
			return false
		}
	}
}

// view loads a page, and then its two style sheets at once.
func (b browser) view(ctx context.Context) bool {
	const page = "/page"
	if !b.load(ctx, http.MethodGet, page) {
		return false
	}
	loadStyle := func(name string) bool {
		return b.load(ctx, http.MethodGet, staticPrefix+name, "Accept: text/css,*/*;q=0.1", "Referer: "+b.origin+page)
	}
	second := make(chan bool, 1)
	go func() { second <- loadStyle("print.css") }()
	first := loadStyle("screen.css")
	return <-second && first
}
