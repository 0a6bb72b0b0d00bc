apiVersion: v2
name: ndp
type: application
description: ndp, an NVIDIA device plugin for Kubernetes
version: 0.15.0
appVersion: 0.15.0
