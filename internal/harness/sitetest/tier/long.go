//go:build long

package tier

// LongRun reports whether the tests are built with -tags long.
const LongRun = true
