//go:build !long

package sitetest

// LongRun reports whether the tests are built with -tags long.
const LongRun = false
