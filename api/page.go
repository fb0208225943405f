package api

import (
	"cmp"
	"math"
	"slices"
	"strings"
)

const (
	defaultLimit = 100
	maxLimit     = 1000
)

// Paging holds the search and pagination parameters of a list endpoint. Embed it in the input struct of the operation.
type Paging struct {
	Q      string `query:"q" doc:"Return only items that contain all of these words. The search is case-insensitive."`
	Limit  int    `query:"limit" doc:"Maximum number of items to return: 100 by default, never more than 1000."`
	Offset int    `query:"offset" doc:"Items to skip: the value of next in the previous page."`
}

// Narrowing is like Paging, but has no default or maximum page size. It is for endpoints that return the whole list unless the caller
// asks for less.
type Narrowing struct {
	Q      string `query:"q" doc:"Return only items that contain all of these words. The search is case-insensitive."`
	Limit  int    `query:"limit" doc:"Maximum number of items to return: all by default."`
	Offset int    `query:"offset" doc:"Items to skip: the value of next in the previous page."`
}

// Page is a part of a list.
type Page[T any] struct {
	Items []T `json:"items" nullable:"false"`
	Total int `json:"total"`          // the number of matching items on all pages
	Next  int `json:"next,omitempty"` // the offset of the next page; omitted on the last page
}

// End returns the offset of the next page. It is capped, so that it cannot overflow.
func (p Paging) End() int {
	const maxOffset = math.MaxInt - maxLimit - 1
	return min(p.Offset, maxOffset) + p.pageSize()
}

func (p Paging) pageSize() int {
	return min(cmp.Or(p.Limit, defaultLimit), maxLimit)
}

// MapPage converts each item of a page. Use it after Paginate, so that a costly conversion is not done for the whole list.
func MapPage[T, U any](p Page[T], convert func(T) U) Page[U] {
	out := Page[U]{Items: make([]U, len(p.Items)), Total: p.Total, Next: p.Next}
	for i, item := range p.Items {
		out.Items[i] = convert(item)
	}
	return out
}

// Paginate filters the items by the words in p.Q, and returns the requested page. If searchText is nil, p.Q is ignored.
func Paginate[T any](p Paging, items []T, searchText func(T) string) Page[T] {
	return Narrow(Narrowing{Q: p.Q, Limit: p.pageSize(), Offset: p.Offset}, items, searchText)
}

// Narrow is like Paginate, but has no default or maximum page size.
func Narrow[T any](p Narrowing, items []T, searchText func(T) string) Page[T] {
	limit := cmp.Or(p.Limit, len(items))
	words := strings.Fields(strings.ToLower(p.Q))
	slices.Sort(words)
	words = slices.Compact(words)
	isSearch := searchText != nil && len(words) > 0
	page := Page[T]{Items: []T{}}
	for _, item := range items {
		if isSearch && !containsAll(strings.ToLower(searchText(item)), words) {
			continue
		}
		if page.Total >= p.Offset && len(page.Items) < limit {
			page.Items = append(page.Items, item)
		}
		page.Total++
	}
	if end := p.Offset + len(page.Items); end < page.Total {
		page.Next = end
	}
	return page
}

func containsAll(text string, words []string) bool {
	for _, word := range words {
		if !strings.Contains(text, word) {
			return false
		}
	}
	return true
}
