# Front matter of the landing page. scripts/docs.ts adds the first program of the README.
layout: home
hero:
  name: Conclave
  text: Coordination for Node services
  tagline: Locks, leaders, jobs, discovery, settings and flags. Start with the embedded server, and point the same code at etcd later.
  actions:
    - { theme: brand, text: Tutorial, link: /docs/guides/tutorial }
    - { theme: alt, text: Overview, link: /README }
    - { theme: alt, text: All pages, link: /docs/README }
features:
  - { title: Locks, details: A lock survives a failover. Its token lets your database refuse a stale holder., link: /docs/guides/locks }
  - { title: Elections, details: One process leads. Another takes over when it dies., link: /docs/guides/elections }
  - { title: Jobs, details: One process runs each job on its schedule. You can start as many as you like., link: /docs/guides/jobs }
  - { title: Services, details: Instances register themselves. Callers find those that are up., link: /docs/guides/services }
  - { title: Settings, details: Typed values change without a restart. A bad one is refused., link: /docs/guides/configuration }
  - { title: Feature flags, details: Your process evaluates rollouts and kill switches itself., link: /docs/guides/flags }
