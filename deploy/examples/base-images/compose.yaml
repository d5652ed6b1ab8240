services:
  # The platform team's image. The profile keeps `compose up` from starting it.
  base:
    build: base
    image: 127.0.0.1:5001/platform/base:1
    profiles: [platform]

  # The shop team's image. Each build asks the registry for the newest base.
  app:
    build: {context: app, pull: true}
    image: 127.0.0.1:5001/shop/app:1
