import js from "@eslint/js";

export default [
  { ignores: ["web/vendor"] },
  js.configs.recommended,
  {
    rules: {
      // The type check knows the globals.
      "no-undef": "off",
      eqeqeq: "error",
      "max-lines-per-function": ["error", 80],
      "no-shadow": "error",
      "prefer-const": "error",
      "no-restricted-syntax": [
        "error",
        {
          selector:
            "Identifier[name=/(inner|outer|adjacent)HTML/i], TemplateElement[value.raw=/innerHTML/i]",
          message: "Names, labels and logs must stay text.",
        },
      ],
    },
  },
];
