apiVersion: v2
name: meshwork
description: A replicated cache without a primary, for Redis clients and Rust programs
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.27.0-0"
keywords: [cache, redis]
