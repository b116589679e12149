//go:build !linux

package sitetest

// HideMounts does nothing: only Linux has mount namespaces.
func HideMounts() {}
