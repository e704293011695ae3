apiVersion: v2
name: kvorum
description: A replicated key-value store
type: application
version: 0.1.0 # `make dist` replaces it with Kvorum's version
