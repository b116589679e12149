//go:build !linux

package dockerplugin

func kernelRefuses(_, _ string) bool { return false }
