// Package alerting evaluates alert rules with Prometheus' own query engine, on metrics that a test has scraped.
//
// A test does not wait until an alert's `for` has passed. It describes the past as phases, in each of which every scrape
// gave the same result, and the rules are evaluated at each step of that past.
//
// The engine is in the command promql, which the first use downloads and builds. That takes long, so only tests with the
// build tag `long` use this package.
package alerting
