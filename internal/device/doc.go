// Package device maps images to block devices of this host.
package device
