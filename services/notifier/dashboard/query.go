package dashboard

import (
	"net/url"
	"slices"
	"strconv"
	"strings"

	"tidemark/events"
)

const (
	// queryMax bounds the bytes of a filter, and of a requested name that no directory can have.
	queryMax = 200
	// poolMax exceeds the length of every pool's name.
	poolMax = 256
)

// Query is the filter and page number that a reader requested.
type Query struct {
	Text   string // part of a name
	Pool   string
	Page   int    // from 1
	Period string // of the graphs; empty for all that is recorded
}

// ParseQuery parses a query, and ignores invalid values.
func ParseQuery(v url.Values) Query {
	q := Query{Text: cut(v.Get("q"), queryMax), Pool: cut(v.Get("pool"), poolMax)}
	q.Page, _ = strconv.Atoi(v.Get("page"))
	q.Page = max(1, q.Page)
	if name := v.Get("period"); slices.ContainsFunc(periods(), func(p period) bool { return p.name == name }) {
		q.Period = name
	}
	return q
}

// URL returns the link to a page of the query's results.
func (q Query) URL(page int) string {
	v := url.Values{}
	if q.Text != "" {
		v.Set("q", q.Text)
	}
	if q.Pool != "" {
		v.Set("pool", q.Pool)
	}
	if q.Period != "" {
		v.Set("period", q.Period)
	}
	if page > 1 {
		v.Set("page", strconv.Itoa(page))
	}
	if len(v) == 0 {
		return "/"
	}
	return "/?" + v.Encode()
}

// Search returns the query string for the stream's URL.
func (q Query) Search() string { return strings.TrimPrefix(q.URL(q.Page), "/") }

// directoryURL returns the link to a directory's page. The name is no part of the path, which browsers and proxies
// rewrite.
func directoryURL(name string) string { return "/directory" + directorySearch(name) }

func directorySearch(name string) string {
	return "?name=" + strings.ReplaceAll(url.QueryEscape(name), "%2F", "/")
}

// requestedDirectory returns the name that a request asks for, as the site spells it.
func requestedDirectory(v url.Values) string {
	name, err := events.ParseDirectory(v.Get("name"))
	if err != nil {
		return cut(v.Get("name"), queryMax)
	}
	return name.String()
}
